"""Commands that a worker or a shard's port fans out to the processes concerned."""
