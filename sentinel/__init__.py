"""Sentinel: monitoring and automatic failover, wire-compatible with Redis Sentinel 7.2.

The package has these parts:

    core      the protocol as a state machine, without I/O
    config    reads and writes sentinel.conf, which holds the settings and the persistent state
    runtime   the I/O: sockets, DNS, scripts and client sessions
    commands  the commands that a sentinel accepts
    main      start-up and shutdown
"""
