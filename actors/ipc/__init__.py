"""Connects the server's processes through ZeroMQ, control sockets and shared memory."""
