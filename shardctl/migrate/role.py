"""Switches the target server of a migration between the replica and primary roles.

After the target is promoted, its config file must not make it a replica again on restart.
"""

from __future__ import annotations

from typing import Final

from shardctl.common.client import ServerError
from shardctl.migrate.servers import MigrationError, Server

COMMAND: Final = ("SHARDIS", "MIGRATE-FROM")
UNAVAILABLE: Final = ("ERR unknown", "NOPERM")
"""Errors for MIGRATE-FROM if it is renamed or denied by an ACL."""


def obstacle(target: Server) -> str:
    """Return why `replicaof` cannot be removed from the target's config file.

    Return "" if it can, or if the target cannot be asked.
    """
    error = target.refusal(*COMMAND, "CHECK")
    return "" if error.startswith(UNAVAILABLE) else error.removeprefix("ERR ")


def stored_record(target: Server, *new: str) -> str | None:
    """Return the target's record, after storing a `new` one. Return None if it cannot keep any."""
    (reply,) = target.call_all([(*COMMAND, "RECORD", *new)])
    if not isinstance(reply, ServerError):
        return str(reply)
    if str(reply).startswith(UNAVAILABLE):
        return None
    raise reply


def follow(target: Server, host: str, port: int) -> None:
    error = target.refusal(*COMMAND, host, str(port))
    if error.startswith(UNAVAILABLE):
        target.call("REPLICAOF", host, str(port))
    elif error:
        raise ServerError(error)


def reset_link(target: Server) -> None:
    """Restore the target's link settings and delete its record, unless it denies that."""
    error = target.refusal(*COMMAND, "RESET")
    if error and not error.startswith(UNAVAILABLE):
        raise ServerError(error)


def stay_primary(target: Server) -> None:
    """Remove `replicaof` from `target`'s config file, so that it restarts as a primary."""
    error = target.refusal(*COMMAND, "NO", "ONE")
    if error.startswith(UNAVAILABLE):
        has_file = target.info("server").get("config_file")
        error = target.refusal("CONFIG", "REWRITE") if has_file else ""
    if error:
        raise MigrationError(
            f"Cannot update the target's config file: {error}. Remove any replicaof line from it, "
            "or the next restart will replace the data."
        )
