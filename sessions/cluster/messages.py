"""Defines constants for the messages between a cluster node's processes, such as size limits.

The messages themselves are in actors/ipc/messages.py.
"""

from __future__ import annotations

from typing import Final

BOOT_VIEW: Final = "cluster-view"
"""The key of the SharedView in a starting process's configuration."""
BATCH_BYTES_MAX: Final = 48 << 20
"""The maximum total size of the pub/sub messages that a shard relays in one control message.

A single pub/sub message that is larger is not sent to other nodes.
"""
MESSAGE_OVERHEAD_BYTES: Final = 32
