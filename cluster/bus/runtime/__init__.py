"""The bus process: sockets, timers, the nodes file and the link to the router."""
