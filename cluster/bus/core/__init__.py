"""Implements the Redis Cluster protocol as a state machine. All I/O goes through `Environment`.

The caller (the bus process or a simulation) sets `State.now`, passes events to `machine`, and then
calls `machine.commit`. Times are monotonic milliseconds.

The state machine follows these safety rules:

1. Packets are sent only in `commit`, after the state that they reflect has been fsynced.
2. A primary votes at most once per epoch. To be elected, a replica needs the votes of a majority of
   the primaries that own slots.
3. If several nodes claim a slot, it belongs to the one with the highest config epoch.
4. A node whose server is unhealthy sends nothing, but keeps listening, so that it learns which node
   has replaced it.
"""
