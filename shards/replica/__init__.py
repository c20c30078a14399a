"""The side of a replica that lives in its shards."""
