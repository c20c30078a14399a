"""Sends the calls of a script or EXEC that fits no batch to the shards, in bulk."""
