"""Defines how a new primary is elected when `min-sync-replicas` is set.

With that directive, a client gets the reply to a write only once a replica has the write. The
election must not lose any such write. Servers and sentinels share these rules. No I/O.
"""
