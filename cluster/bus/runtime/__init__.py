"""Runs the cluster bus process: its sockets, timers, nodes file and connection to the router."""
