"""Stores one shard's keys in one hash table per slot, and handles expiry and lazy freeing.

Per-slot tables stay small, so they are cheap to resize. They also save two pointers per key, which
a single table would need in order to list each slot's keys. The price is an extra cache miss per
lookup, which prefetching hides.

Fenwick trees over the slots' key counts let RANDOMKEY choose uniformly and SCAN skip empty slots.
"""
