"""The Sentinel protocol as a state machine. All I/O goes through `Environment`.

Replies record facts in the model; `machine.tick` draws the conclusions.

1. A sentinel casts at most one vote per group and epoch, and saves it before anyone learns of it.
2. An automatic failover needs the votes of both the quorum and a majority of the known sentinels.
3. The configuration with the highest epoch wins, and servers are reconfigured to match it.

Times are monotonic milliseconds.
"""
