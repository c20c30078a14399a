"""Sentinel: monitoring and automatic failover, wire-compatible with Redis Sentinel 7.2.

core      the protocol as a state machine, without I/O
config    sentinel.conf, which holds both the settings and the persistent state
runtime   sockets, DNS, scripts and client sessions
commands  the command table
main      start-up and shutdown
"""
