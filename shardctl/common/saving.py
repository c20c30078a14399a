"""Makes a running server save a snapshot."""

from __future__ import annotations

import time
from typing import Final

from shardctl.common.client import Client, ServerError

POLL_SECONDS: Final = 0.05
FAILED: Final = "ERR"
"""The entire error message of a failed SAVE, as in Redis."""
NOT_MERGED: Final = "ERR The shards saved the DB"
"""Starts the error for a SAVE that wrote every shard's file, but not the merged RDB file."""


def save_snapshot(client: Client) -> None:
    """Make the server save a snapshot, and wait until it is on disk. Raises ServerError."""
    while True:
        try:
            client.call_patiently("SAVE")  # other clients are served meanwhile
            return
        except ServerError as error:
            if str(error) == FAILED:
                reason = "the server could not save a snapshot; see the server log"
                raise ServerError(reason) from None
            if str(error).startswith(NOT_MERGED):
                return
            if "in progress" not in str(error):
                raise
        time.sleep(POLL_SECONDS)
