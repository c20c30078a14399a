"""`shards auto`: the server chooses its own shard count."""
