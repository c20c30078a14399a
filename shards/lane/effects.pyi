from contextlib import AbstractContextManager
from typing import final

from shards.keyspace.keyspace import Keyspace
from shards.lane.channels import Channels

TO_AOF: int
TO_REPLICAS: int
GROUP_STATE: bytes  # of a stream's group: counted and logged, signalled to nobody
NO_EVENT: bytes  # a change that Redis counts, logs and signals, but tells nobody of

@final
class Effects:
    """What the changes of a keyspace owe besides the data, told to consumers.

    A consumer has some of these methods, and sees what it has a method for:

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
        """Whether records go to a replication stream."""

    def only(self, audience: int) -> AbstractContextManager[None]:
        """A context in which logged commands go at most to TO_AOF, TO_REPLICAS or nobody (0)."""

    def set_audience(self, audience: int) -> None:
        """Choose the audience for the rest of the running transaction."""

    def set_lazy(self, *, expire: bool, eviction: bool, server_del: bool) -> None:
        """Choose which deletions are propagated as UNLINK."""

    def log_expiry_for_excluded(self, database: int, key: bytes) -> None: ...
    def log_mark(self) -> tuple[int, int, int]: ...
    def rewind_log(self, mark: tuple[int, int, int]) -> None:
        """Forget what was logged since, for a command that says anew what it has done."""

@final
class Gathering:
    """One record of commands between which others run: each runs `with` it; `end` logs them.

    What they publish is sent after that.
    """

    def __init__(self, keyspace: Keyspace, channels: Channels) -> None: ...
    def __enter__(self) -> None: ...
    def __exit__(self, *_: object) -> None: ...
    def end(self) -> None: ...
