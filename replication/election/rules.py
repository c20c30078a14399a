"""Names the safety rules of primary elections, so that tests can disable them.

For example, a test sets SHARDIS_SKIP_RULES=fence,quorum and expects the consistency checker to find
lost writes. Never set that variable in production.
"""

from __future__ import annotations

import os
from enum import StrEnum
from typing import Final

VARIABLE: Final = "SHARDIS_SKIP_RULES"


class Rule(StrEnum):
    FENCE = "fence"  # a member stops writing and acknowledging before it reports
    QUORUM = "quorum"  # all members but one must report
    EPOCH_ORDER = "epoch-order"  # positions compare by epoch first
    FIRST_BYTE = "first-byte"  # a replica takes on an epoch only at that epoch's first offset
    ABSTAIN = "abstain"  # a member that may have lost data does not count
    REMEMBER = "remember"  # a promise survives a restart


SKIPPED: Final = {Rule(name) for name in os.environ.get(VARIABLE, "").split(",") if name}
