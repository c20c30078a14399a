"""Commands whose keys span several shards, including EXEC and MIGRATE."""
