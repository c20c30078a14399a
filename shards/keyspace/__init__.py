"""Stores one shard's keys in one hash table per slot, and handles expiry and lazy freeing.

A table per slot stays small, so resizing it is cheap. It costs an extra cache miss per lookup,
which prefetching hides. A single table per shard would need a list of keys for each slot, at two
pointers per key. Fenwick trees over the slots' key counts let RANDOMKEY choose uniformly and SCAN
skip empty slots.
"""
