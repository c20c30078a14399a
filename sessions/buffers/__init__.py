"""A connection's buffers: input, output, the ring of pending replies and the MULTI queue."""
