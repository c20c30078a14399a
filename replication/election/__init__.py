"""The rules for electing a new primary when `min-sync-replicas` is set.

With that directive, a write is acknowledged only once a replica has it, and a failover must not
lose any such write. Both servers and sentinels use this package, which does no I/O.
"""
