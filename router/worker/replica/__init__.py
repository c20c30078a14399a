"""Syncs with the primary and applies its stream, by the transactions of the replicator's worker.

The protocol, which needs no worker, is in replication/replica.
"""
