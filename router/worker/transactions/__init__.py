"""What cross-shard commands are built on: shard calls, locking and commit, blocked clients."""
