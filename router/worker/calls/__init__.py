"""Runs one cross-shard script or EXEC in the worker, and forwards its commands to the shards.

The commands are sent many per message, within a transaction of their own. This is the fallback for
requests that cannot share a transaction with other clients' (router/worker/batching).
"""
