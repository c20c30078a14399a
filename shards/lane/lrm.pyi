from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class ModificationClock:
    def __init__(self, keyspace: Keyspace) -> None: ...
    def enable(self, is_on: bool) -> None: ...
