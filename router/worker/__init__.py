"""The I/O worker process: it holds client connections and routes commands to shards.

It reaches the control process by messages only, and never imports router/control.
"""
