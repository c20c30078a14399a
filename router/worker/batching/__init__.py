"""Runs many clients' cross-shard commands, EXECs or scripts as one transaction, a *batch*.

A transaction keeps its keys locked for several round trips. With one transaction per request, a hot
key could serve only a few thousand requests a second. A batch shares those round trips.
"""
