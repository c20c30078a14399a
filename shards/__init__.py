"""Stores the data and runs commands on it. Each shard is a process that owns part of the keys.

A shard accesses its keyspace from a single thread, and takes its work as messages.
"""
