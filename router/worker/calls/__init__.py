"""Sends the commands of a script or EXEC to the shards in bulk.

This is used when it cannot share a transaction with other requests (router/worker/batching).
"""
