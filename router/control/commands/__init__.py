"""The commands that run in the router process, as `async (admin, caller, args, reply)`."""

from types import ModuleType

from router.control.commands import (
    acl,
    client,
    cluster,
    config,
    debug,
    info,
    key_groups,
    latency,
    membership,
    memory,
    migrations,
    module,
    monitor,
    persistence,
    replication,
    scripting,
    shardis,
    shutdown,
    slowlog,
    top_keys,
)

MODULES: tuple[ModuleType, ...] = (
    acl,
    client,
    cluster,
    config,
    debug,
    info,
    key_groups,
    latency,
    membership,
    memory,
    migrations,
    module,
    monitor,
    persistence,
    replication,
    scripting,
    shardis,
    shutdown,
    slowlog,
    top_keys,
)
