"""The worker's hot path: sends clients' commands to the shards, and returns the replies.

Commands travel in one batch per shard, as raw RESP. The shard parses them a second time, which is
cheap because the bytes are already in its CPU cache.

Sending Python objects with msgpack instead would take several times the CPU time. Shared memory
would save little, because waking a process costs more than copying the data.
"""
