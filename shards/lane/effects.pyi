from contextlib import AbstractContextManager
from typing import final

from shards.keyspace.keyspace import Keyspace
from shards.lane.channels import Channels

TO_AOF: int
TO_REPLICAS: int
GROUP_STATE: bytes  # a consumer group change: counted and propagated, but not signalled
NO_EVENT: bytes  # a change that is counted, propagated and signalled, but has no keyspace event

@final
class Effects:
    """Reports keyspace changes to the consumers that implement their side effects.

    A consumer implements any of these methods, and receives only those events:

        before_change(database, key, exists)
        before_node(structure, node)                addresses
        changed(database, key, event, class, count)
        removed(database, key, reason)              1 expired, 2 evicted, 3 deleted,
                                                    4 overwritten, 5 moved
        emptied(database)
        swapped(first, second)
        record(transaction, time_ns, database, last_database, data)
    """

    def __init__(self, keyspace: Keyspace) -> None: ...
    def attach(self, consumer: object) -> None: ...
    def detach(self, consumer: object) -> None: ...
    def begin(self, database: int, raw: bytes) -> None: ...
    def end(self) -> None: ...
    @property
    def has_audience(self) -> bool: ...
    @property
    def replicates(self) -> bool:
        """Whether writes are propagated to a replication stream."""

    def only(self, audience: int) -> AbstractContextManager[None]:
        """Return a context that limits propagation to TO_AOF, TO_REPLICAS or neither (0)."""

    def set_audience(self, audience: int) -> None:
        """Limit the rest of the transaction's propagation to `audience`, as for `only`."""

    def set_lazy(self, *, expire: bool, eviction: bool, server_del: bool) -> None:
        """Choose which deletions are propagated as UNLINK."""

    def log_expiry_for_excluded(self, database: int, key: bytes) -> None: ...
    def log_mark(self) -> tuple[int, int, int]: ...
    def rewind_log(self, mark: tuple[int, int, int]) -> None:
        """Discard what was logged since `mark`, so that the command can log a replacement."""

@final
class Gathering:
    """Propagates several commands as one transaction, although other commands run between them.

    Run each command inside `with gathering:`. `end` logs them all, and then sends the pub/sub
    messages that they published.
    """

    def __init__(self, keyspace: Keyspace, channels: Channels) -> None: ...
    def __enter__(self) -> None: ...
    def __exit__(self, *_: object) -> None: ...
    def end(self) -> None: ...
