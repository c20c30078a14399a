"""The commands that run in the router process, declared with `admin_command`."""

from types import ModuleType

from router.control.commands import (  # noqa: F401
    acl,
    client,
    cluster,
    config,
    containers,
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
    search_config,
    shardis,
    sharing,
    shutdown,
    slowlog,
    top_keys,
)

MODULES = tuple(value for value in globals().values() if isinstance(value, ModuleType))
