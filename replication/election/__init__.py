"""Defines how a new primary is elected under min-sync-replicas, so that no confirmed write is lost.

Servers and sentinels share these rules. No I/O.
"""
