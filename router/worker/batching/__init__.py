"""Runs many clients' cross-shard commands, EXECs or scripts as one transaction, a *batch*.

A transaction keeps its keys locked for several round trips. Without batches, a hot key would limit
throughput to a few thousand transactions a second. A batch pays for those round trips only once.
"""
