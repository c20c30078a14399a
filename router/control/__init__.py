"""The control process: it supervises workers and shards and runs the admin commands.

It is never on the hot path, and never imports router/worker.
"""
