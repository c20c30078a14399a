"""Implements socket I/O for sessions: accepting connections, the epoll reactor and TLS."""
