"""Settings for `rq worker -c`. With a URL instead, redis-py would not retry a lost connection."""

from __future__ import annotations

import os

REDIS_HOST = "127.0.0.1"
REDIS_PORT = int(os.environ["PROGRAM_PORT"])
REDIS_PASSWORD = os.environ.get("PROGRAM_PASSWORD")
