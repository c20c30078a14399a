"""Finds common key prefixes in cross-shard requests, so that `shardctl doctor` can suggest rules.

For example, a request for `user:7:name` and `user:7:cart` may need two shards. The rule
`key-group user: 2` hashes both keys only up to their second colon, which puts them in one slot.

The suggestions are only advice, since a rule can also put most of the data into one slot.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

from protocol.settings.key_groups import has_tag, shared_segments

TRACKED_MAX: Final = 256
REPORTED_MAX: Final = 16
SAMPLES_MAX: Final = 64
SAMPLE_KEYS_MAX: Final = 8
KEY_BYTES_MAX: Final = 256
"""Key names are truncated to this length before they are compared."""
SCRIPT_KEYS_MAX: Final = 32
"""The limit on sampled keys, applied to declared and undeclared keys separately."""
DENSE_EXECS: Final = 7
SPARSE_EXECS: Final = 251
DENSE_SAMPLES_MAX: Final = 32
"""After this many samples in one second, sample one EXEC in SPARSE_EXECS, not in DENSE_EXECS."""

Candidate = tuple[bytes, int]
"""A possible key group rule: the keys' first colon-separated segment, and how many they share."""


class PrefixCounts:
    """Counts the key prefixes of sampled requests, approximately and in bounded memory.

    When the table is full, its rarer half is dropped.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._second = 0
        self._samples = 0  # EXEC samples in that second
        self._interval = 1
        self._requests: Counter[Candidate] = Counter()
        # The prefix common to all samples of each candidate, without the final colon.
        self._prefixes: dict[Candidate, bytes] = {}
        self._rng = random.Random(0)
        self._key_sets: list[list[bytes]] = []  # a uniform sample of the requests
        self._total = 0

    def note(self, keys: Collection[bytes], requests: int) -> None:
        """Count the prefix that the keys of one sampled request have in common.

        `requests` is the sample's weight: the number of requests that it represents.
        """
        names = {key[:KEY_BYTES_MAX] for key in keys}
        if len(names) < 2 or any(map(has_tag, names)):
            return  # a rule does not override hash tags
        self._keep(names, requests)
        segments = shared_segments(names)
        if not any(segments):
            return
        candidate = segments[0], len(segments)
        # The last shared segment names the group, so it is not part of the rule's prefix.
        prefix = b":".join(segments[:-1] or segments)
        shared = shared_segments([prefix, self._prefixes.get(candidate, prefix)])
        self._prefixes[candidate] = b":".join(shared)
        self._requests[candidate] += requests
        if len(self._requests) > TRACKED_MAX:
            for rare, _ in self._requests.most_common()[TRACKED_MAX // 2 :]:
                del self._requests[rare], self._prefixes[rare]

    def _keep(self, names: set[bytes], requests: int) -> None:
        self._total += requests
        if len(self._key_sets) < SAMPLES_MAX:
            self._key_sets.append(sorted(names)[:SAMPLE_KEYS_MAX])
        elif self._rng.random() * self._total < SAMPLES_MAX * requests:
            self._key_sets[self._rng.randrange(SAMPLES_MAX)] = sorted(names)[:SAMPLE_KEYS_MAX]

    def samples(self) -> list[tuple[int, list[bytes]]]:
        """Return (weight, keys) for each sampled request.

        The weight is the number of actual requests that one sample stands for.
        """
        return [(round(self._total / len(self._key_sets)), keys) for keys in self._key_sets]

    def note_exec(self, keys: list[bytes]) -> int:
        """Sample the keys of a cross-shard EXEC that runs in native (Cython) code.

        Return how many such EXECs the caller should skip before it calls this again.
        """
        self.note(keys, self._interval)
        second, self._second = self._second, int(self._clock())
        self._samples = self._samples + 1 if second == self._second else 0
        self._interval = DENSE_EXECS if self._samples < DENSE_SAMPLES_MAX else SPARSE_EXECS
        return self._interval - 1

    def note_script(
        self,
        declared: list[bytes],
        undeclared: list[bytes],
        requests: int,
        *,
        is_mixed: bool = False,
    ) -> None:
        """Count the prefix that the keys of one sampled script call have in common.

        `declared` is its KEYS. `undeclared` has the other keys that it, or any script batched with
        it, has accessed. The sample stands for `requests` requests. If the batch `is_mixed` from
        different scripts, only keys that begin like a declared one count.
        """
        if not declared:
            return  # its own keys show only outside a batch (router/worker/scripts/homes.py)
        declared = declared[:SCRIPT_KEYS_MAX]
        candidates = [key for key in undeclared[:SCRIPT_KEYS_MAX] if key not in declared]
        if is_mixed:
            families = {key.partition(b":")[0] for key in declared}
            candidates = [key for key in candidates if key.partition(b":")[0] in families]
        if candidates:
            # Some keys may belong to other scripts, so keep only the closest match.
            candidates = [max(candidates, key=lambda key: len(shared_segments([key, declared[0]])))]
        self.note([*declared, *candidates], requests)

    def top(self) -> list[tuple[bytes, int, int]]:
        """Return the most useful `key-group` rules, each as (prefix, colons, requests).

        For example, (b"user:", 2, 500) suggests hashing the keys that start with `user:` only up to
        their second colon. That would have kept about 500 requests on one shard.
        """
        return [
            (self._prefixes[candidate] + b":", candidate[1], requests)
            for candidate, requests in self._requests.most_common(REPORTED_MAX)
        ]

    def clear(self) -> None:
        self._requests.clear()
        self._prefixes.clear()
        self._key_sets.clear()
        self._total = 0
