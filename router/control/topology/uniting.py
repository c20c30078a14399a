"""The directive auto-unite: slots whose keys scripts use together come to one shard.

A worker says which (router/worker/batching/uniting); they move like any others
(router/control/topology/moves). That is done only where nobody else minds who has a slot: not in
cluster mode. One that has moved so stays for a while, whatever else it is used with, and no shard
gets many more slots than its share.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from protocol.slots import SLOTS
from router.control.topology.retry import MoveError

if TYPE_CHECKING:
    from router.config import Config
    from router.control.topology.moves import Moves

STAYS_SECONDS: Final = 600.0
SHARE_MAX: Final = 1.25
"""Of its share of the slots, that a shard may get so."""

_log = logging.getLogger("shardis")


class Uniting:
    """The policy of one server."""

    def __init__(self, config: Config, moves: Moves) -> None:
        self._config = config
        self._moves = moves
        self._stays: dict[int, float] = {}  # slots that have moved so, and until when
        self._said = False  # that the directive would help

    def unite(self, slots: Sequence[int], shard: int, now: float | None = None) -> None:
        """Bring slots to a shard, if nothing is against that."""
        if self._config["cluster-enabled"]:
            return
        if not self._config["auto-unite"]:
            if not self._said:
                self._said = True
                _log.info(
                    "Scripts frequently access the same keys across shards. Set 'auto-unite yes' "
                    "to speed them up by moving those slots to one shard"
                )
            return
        now = time.monotonic() if now is None else now
        owners = self._moves.owners
        some = [
            slot for slot in slots if owners[slot] != shard and now >= self._stays.get(slot, now)
        ]
        shares = Counter(owners)
        if not some or shares[shard] + len(some) > SHARE_MAX * SLOTS / len(shares):
            return
        try:
            self._moves.begin(some, shard)
        except MoveError as error:
            _log.warning("Failed to co-locate slots: %s", error)
            return
        self._stays.update(dict.fromkeys(some, now + STAYS_SECONDS))
