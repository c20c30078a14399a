"""Implements the Sentinel protocol as a state machine. All I/O goes through `Environment`.

Handlers record the replies of servers and other sentinels in `State`. Then `machine.tick` reads
that state and acts, for example by starting a failover.

A *group* is one monitored primary with its replicas and sentinels. These rules always hold:

1. A sentinel casts at most one vote per group and epoch, and saves the vote before revealing it.
2. An automatic failover needs at least `quorum` votes, and a majority of the known sentinels.
3. The configuration with the highest epoch wins, and servers are reconfigured to match it.

Times are monotonic milliseconds.
"""
