"""Finds the commands that `shardctl undo` needs, but that the server has disabled or denies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardctl.backup.staged_keys import MARKER
from shardctl.common.client import Client, ServerError

ALWAYS: Final = (
    *("ROLE", "INFO", "TIME", "SELECT 0", "DBSIZE", "SCAN 0", "MEMORY USAGE k", "DUMP k"),
    *("PEXPIRETIME k", "RESTORE k 0 0", "HGET k 0"),
)
TO_STAGE: Final = (
    *("EVAL 0 0", "CLIENT LIST", "CLIENT SETNAME 0", "MOVE k 0", "UNLINK k", "EXISTS k"),
    *("HSET k 0 0", "HDEL k 0"),
)
TO_MERGE: Final = (*TO_STAGE, "TYPE k")
TO_RENUMBER: Final = ("GET k", "INCRBY k 0")
WITH_REPLICAS: Final = ("WAIT 0 0",)
ACL_SCRIPT: Final = "return redis.acl_check_cmd(unpack(ARGV)) and 1 or 0"


def missing(client: Client, samples: Sequence[str]) -> str:
    """Return the names of the sample commands that this connection cannot run, or "".

    A transaction checks each command as it is queued, and is then discarded. Without MULTI, only
    the names are sent, which finds the disabled commands.
    """
    calls = [[MARKER if word == "k" else word for word in one.split()] for one in samples]
    names = [[word for word in words if word.isupper()] for words in calls]
    replies = client.call_all([*calls, ["DISCARD"]] if _begin_transaction(client) else names)
    return ", ".join(
        " ".join(name)
        for name, reply in zip(names, replies, strict=False)
        if isinstance(reply, ServerError)
        if str(reply).startswith("ERR unknown") or "permissions to run" in str(reply)
    )


def _begin_transaction(client: Client) -> bool:
    return "without MULTI" in client.refusal("DISCARD") and not client.refusal("MULTI")


def permits(client: Client, *words: str) -> bool:
    """Return whether this connection may run a command on its key, without running it.

    That takes MULTI or EVAL. With neither, only a disabled command or an unreadable key is found.
    """
    if _begin_transaction(client):
        refusals = [client.refusal(*words)]
        client.call("DISCARD")
    elif client.optional("EVAL", ACL_SCRIPT, "0", *words) == 0:
        return False
    else:
        refusals = [client.refusal(words[0]), client.refusal("STRLEN", words[1])]
    return not any(one.startswith(("NOPERM", "ERR unknown")) for one in refusals)


def require(client: Client, samples: Sequence[str]) -> None:
    """Raise ServerError unless this connection can run all the samples, and use undo's marker."""
    if names := missing(client, samples):
        raise ServerError(f"undo needs {names}, disabled or denied here. Nothing was changed")
    if client.refusal("PEXPIRETIME", MARKER).startswith("NOPERM"):
        raise ServerError("undo needs access to the keys shardctl:undo:*. Nothing was changed")
