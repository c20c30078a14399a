"""Handles RESP, replies, worker-to-shard framing, slots, key positions and error texts. No I/O."""
