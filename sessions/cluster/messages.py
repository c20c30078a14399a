"""Limits on the control messages of a cluster node (actors/ipc/messages.py)."""

from __future__ import annotations

from typing import Final

BOOT_VIEW: Final = "cluster-view"
"""The key of the SharedView in a starting process's configuration."""
BATCH_BYTES_MAX: Final = 48 << 20
"""Limit on the pub/sub messages in one control message. A larger message is dropped."""
MESSAGE_OVERHEAD_BYTES: Final = 32
