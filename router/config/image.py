"""Tells which of our container images the server runs in, because their defaults differ."""

from __future__ import annotations

import os
from typing import Final

FLAVOR: Final = os.environ.get("SHARDIS_IMAGE_FLAVOR", "")
""""default" or "drop-in", and empty outside our images."""
IS_DROP_IN: Final = FLAVOR == "drop-in"
"""Whether the server has the defaults of the Redis image, which accepts clients of any host."""
