"""Implements the Sentinel protocol as a state machine. All I/O goes through `Environment`.

Reply handlers record what they learn in `State`, and `machine.tick` acts on it. A group is a
monitored primary with its replicas and sentinels. These rules always hold:

1. A sentinel casts at most one vote per group and epoch, and saves the vote before revealing it.
2. An automatic failover needs the votes of both the quorum and a majority of the known sentinels.
3. The configuration with the highest epoch wins, and servers are reconfigured to match it.

Times are monotonic milliseconds.
"""
