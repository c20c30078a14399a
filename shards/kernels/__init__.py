"""Algorithms on bytes, such as geohash and HyperLogLog. They use no keyspace, reply or clock."""
