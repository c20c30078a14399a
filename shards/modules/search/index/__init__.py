"""The indexes of one shard, and how they follow its keyspace."""
