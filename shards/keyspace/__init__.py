"""The keyspace of one shard: entries, tables by slot, expiry, lazy freeing.

One table per slot stays small, so resizing is cheap. It costs a cache miss per lookup, which
prefetching hides. One table per shard would need a per-slot key list, at two pointers per key.
Fenwick trees over the slots' key counts let RANDOMKEY choose uniformly and SCAN skip empty slots.
"""
