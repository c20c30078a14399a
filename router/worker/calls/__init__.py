"""Sends the commands of a script or EXEC to the shards in bulk.

This is used when the script or EXEC cannot share a transaction with other requests
(router/worker/batching).
"""
