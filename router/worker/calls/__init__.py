"""Forwards the commands of one script or EXEC to the shards, many commands per message.

This package is used when the script or EXEC needs a cross-shard transaction to itself. When it can
share a transaction with other clients' requests, router/worker/batching runs it instead.
"""
