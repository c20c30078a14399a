"""The worker's hot path: batches commands per shard and returns replies to their sessions."""
