"""Cross-shard transactions as a worker coordinates them: locking, commit, blocked clients."""
