"""FT.AGGREGATE: a pipeline that starts on every shard and ends in the merge."""
