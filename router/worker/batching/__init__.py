"""Runs many clients' cross-shard commands, EXECs or scripts as one transaction.

A transaction holds its keys for several round trips, so a hot key would limit throughput to a few
thousand transactions a second. A batch pays for those round trips once.
"""
