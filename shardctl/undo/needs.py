"""Finds the commands that `shardctl undo` needs, but that the server has disabled or denies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardctl.common.client import Client, ServerError
from shardctl.undo.receipts import KEY

ALWAYS: Final = (
    *("ROLE", "INFO", "TIME", "SELECT 0", "DBSIZE", "SCAN 0", "MEMORY USAGE k", "DUMP k"),
    *("PEXPIRETIME k", "RESTORE k 0 0", "GET k", "STRLEN k", "APPEND k 0", "HGET k 0"),
)
TO_STAGE: Final = (
    *("EVAL 0 0", "CLIENT LIST", "CLIENT SETNAME 0", "MOVE k 0", "UNLINK k", "EXISTS k"),
    *("HSET k 0 0", "HDEL k 0"),
)
TO_MERGE: Final = (*TO_STAGE, "TYPE k")
TO_RENUMBER: Final = ("INCRBY k 0",)
WITH_REPLICAS: Final = ("WAIT 0 0",)


def missing(client: Client, samples: Sequence[str]) -> str:
    """Return the names of the sample commands that this connection cannot run, or "".

    A transaction checks each command as it is queued, and is then discarded. Without MULTI, only
    the names are sent, which finds the disabled commands.
    """
    calls = [[KEY if word == "k" else word for word in one.split()] for one in samples]
    names = [[word for word in words if word.isupper()] for words in calls]
    if "without MULTI" in client.refusal("DISCARD") and not client.refusal("MULTI"):
        replies = client.call_all([*calls, ["DISCARD"]])
    else:
        replies = client.call_all(names)
    return ", ".join(
        " ".join(name)
        for name, reply in zip(names, replies, strict=False)
        if isinstance(reply, ServerError)
        if str(reply).startswith("ERR unknown") or "permissions to run" in str(reply)
    )


def require(client: Client, samples: Sequence[str]) -> None:
    """Raise ServerError unless this connection can run all the samples, and use undo's own keys."""
    if names := missing(client, samples):
        raise ServerError(f"undo needs {names}, disabled or denied here. Nothing was changed")
    if client.refusal("STRLEN", KEY).startswith("NOPERM"):
        raise ServerError("undo needs access to the keys shardctl:undo:*. Nothing was changed")
