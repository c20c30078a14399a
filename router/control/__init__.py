"""The control process (the "router") supervises workers and shards, and runs admin commands.

It is never on the hot path, and never imports router/worker.
"""
