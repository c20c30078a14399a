"""Declares and implements the commands that run in shards, with one module per command family.

`FAMILIES` lists these modules. `CommandTable.from_modules` builds the server's command table from
them and from the command modules of other packages.
"""

from types import ModuleType

from shards.commands import (
    bitmap,
    cluster,
    dump,
    generic,
    geo,
    hash,
    hash_expiry,
    hyperloglog,
    internal,
    list,
    pubsub,
    reducing,
    replica,
    scripting,
    server,
    set,
    sort,
    stream,
    stream_idempotence,
    stream_release,
    string,
    string_compare,
    string_counter,
    tracking,
    transactions,
    waiting,
    zset,
)

FAMILIES: tuple[ModuleType, ...] = (
    bitmap,
    cluster,
    dump,
    generic,
    geo,
    hash,
    hash_expiry,
    hyperloglog,
    internal,
    list,
    pubsub,
    reducing,
    replica,
    scripting,
    server,
    set,
    sort,
    stream,
    stream_idempotence,
    stream_release,
    string,
    string_compare,
    string_counter,
    tracking,
    transactions,
    waiting,
    zset,
)
