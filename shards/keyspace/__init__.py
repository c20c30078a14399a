"""Stores one shard's keys, and handles their expiry and lazy freeing.

Each slot has its own hash table. Small tables are cheap to resize. They also make it easy to list
a slot's keys, for which one big table would need two more pointers per key. The price is an extra
cache miss per lookup, which prefetching hides.

The slots' key counts are kept in Fenwick trees (prefix sums). With these, RANDOMKEY picks every
key with equal probability, and SCAN skips empty slots.
"""
