from typing import final

@final
class Bundles:
    """Executes the bundles that reach a shard, and holds their keys until they are released."""

    skipped_rules: frozenset[str] | None  # for the simulation's negative controls
    def waiting(self) -> list[int]: ...
    def check(self) -> None: ...
