"""Implements the Redis Cluster bus protocol as a state machine that does no I/O itself.

The same code can therefore run in the server and in a simulation. The caller provides the I/O as an
`Environment` object, and repeats these steps:

1. Set `State.now` to the monotonic time in milliseconds.
2. Pass events, such as packets and timer ticks, to the functions in machine.py.
3. Call `machine.commit`, which saves any changes and sends the resulting packets.

These rules keep the cluster safe:

- A packet is sent only after the state that it reflects has been fsynced.
- A primary votes at most once per epoch. To be elected, a replica needs the votes of a majority of
  the primaries that own slots.
- If several nodes claim a slot, it belongs to the one with the highest config epoch.
- An unhealthy node sends nothing. It keeps listening, to learn which node has replaced it.
"""
