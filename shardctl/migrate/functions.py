"""Collects the function libraries of a migration's source. Each cluster node stores its own."""

from __future__ import annotations

from collections.abc import Sequence

from shardctl.migrate.servers import MigrationError, Server


def libraries(servers: Sequence[Server]) -> dict[str, str] | None:
    """Map each function library's name to its code. Return None if FUNCTION is disabled.

    Raises MigrationError if two nodes disagree on a library.
    """
    found: dict[str, str] = {}
    for server in servers:
        if server.version() < (7, 0):
            continue
        if server.refusal("FUNCTION", "LIST").startswith(("ERR", "NOPERM")):
            return None
        for entry in server.call("FUNCTION", "LIST", "WITHCODE"):
            fields = dict(zip(entry[::2], entry[1::2], strict=True))
            name, code = fields["library_name"], fields["library_code"]
            if found.setdefault(name, code) != code:
                raise MigrationError(
                    f"The function library '{name}' differs between the source's nodes. "
                    "Load the same version on all of them."
                )
    return found


def replacing_libraries(sources: Sequence[Server]) -> list[tuple[str, ...]]:
    """Return the commands that replace a server's function libraries with the source's.

    `sources` are the nodes of the migration's source. Return [] if FUNCTION is disabled there.
    """
    found = libraries(sources)
    if found is None:
        return []
    return [("FUNCTION", "FLUSH"), *(("FUNCTION", "LOAD", code) for code in found.values())]
