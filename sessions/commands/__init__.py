"""Implements the commands that need only the connection. Handlers take `(session, args, reply)`."""

from types import ModuleType

from sessions.commands import (
    client,
    cluster,
    connection,
    introspection,
    pubsub,
    replication,
    scripting,
    tracking,
    transactions,
)

MODULES: tuple[ModuleType, ...] = (
    client,
    cluster,
    connection,
    introspection,
    pubsub,
    replication,
    scripting,
    tracking,
    transactions,
)
