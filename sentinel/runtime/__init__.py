"""Does the I/O for the sentinel state machine: sockets, DNS, scripts and client sessions."""
