"""The Bloom filter type: its hooks, and RedisBloom's RDB layout."""

TYPE: int
