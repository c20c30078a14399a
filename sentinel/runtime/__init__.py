"""The I/O around the core: sockets, DNS, scripts and client sessions."""
