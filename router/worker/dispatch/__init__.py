"""The worker's hot path: batches commands per shard and returns replies to their sessions.

Commands are forwarded as raw RESP and scanned again in the shard, where they are already in the CPU
cache. A prototype with Python objects and msgpack needed several times the CPU time. Shared memory
would save little, because wake-ups cost more than copying.
"""
