"""Sends the commands of a script or EXEC to the shards in bulk, if it cannot join a batch."""
