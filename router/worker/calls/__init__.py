"""Forwards the commands of one script or EXEC to the shards, many commands per message.

This is for a script or EXEC that needs a transaction of its own. Those that can be combined with
other clients' requests into one transaction go through router/worker/batching.
"""
