"""Point-in-time snapshots of a shard, written incrementally without a fork."""
