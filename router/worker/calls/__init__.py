"""Sends the commands that one script or EXEC runs to the shards, many per message.

This is for a script or EXEC that needs a transaction of its own. Those that can be combined with
other clients' requests into one transaction go through router/worker/batching.
"""
