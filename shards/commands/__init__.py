"""The command families of the data plane: one file per family, declarations beside the code.

`FAMILIES` are the modules whose handlers run in a shard. The whole table of the server is made from
these and the modules of the other commands, by `CommandTable.from_modules`.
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
