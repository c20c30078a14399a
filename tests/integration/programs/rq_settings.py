"""Connection settings for `rq worker -c`.

The worker is not given a URL, because redis-py would then not retry after a lost connection.
"""

from __future__ import annotations

import os

REDIS_HOST = "127.0.0.1"
REDIS_PORT = int(os.environ["PROGRAM_PORT"])
REDIS_PASSWORD = os.environ.get("PROGRAM_PASSWORD")
