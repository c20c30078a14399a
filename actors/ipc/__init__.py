"""Communication between processes: ZeroMQ links, control links and shared memory."""
