"""Implements a connection's buffers: input, output, pending replies and the MULTI queue."""
