"""Infers rules that put keys in the same slot if requests use them together.

A request that depends on another shard, such as a script, is far cheaper if all its keys are on
one. A key group rule arranges that without renaming any key: it gives the keys with a certain
prefix an implied hash tag. This module looks at sampled requests, and proposes two kinds of rule:

- If keys have a common prefix, as `user:7:cart` and `user:7:name` do, one rule hashes only that
  prefix, `user:7`.
- If they have different prefixes, such as `pending` and `working:`, several rules give those
  prefixes the same tag. The code calls such prefixes *stems*.

The best proposal is adopted, and the search repeats. Each rule is as narrow as the sample allows,
because it will also apply to future keys, but it never contains an ID (key_names.py).
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, compress, islice
from typing import Final

from protocol.settings.key_groups import (
    EMPTY_KEY_TAG,
    ENCODED_BYTES_MAX,
    RULES_MAX,
    KeyGroups,
    Rule,
    RuleError,
    has_tag,
    shared_segments,
)
from router.shape.key_names import fixed_part
from router.shape.traffic import Sample

SEPARATORS: Final = (b":", b"/", b".", b"|", b"#", b"_", b"-")
BOUNDARY: Final = re.compile(rb"(?<=[:/.|#_-])|(?<=[^0-9])(?=[0-9])|\Z")
"""Matches where a stem may end: after a separator, before a number, or at the end of the key."""
STEM_WORDS_MAX: Final = 12
SUPPORT_MIN: Final = 3
"""A new rule must make at least this many sampled requests single-slot."""
NAMED_GROUPS_MAX: Final = 4
"""The most prefixes of one family, such as `user:7:` and `user:8:`, that get a rule each.

If a family has more prefixes, or only rare ones, one rule for all of them is a candidate too.
"""
STEM_SHARE: Final = 1 / 4
"""A stem grows by a word if this share of its keys continue with that word."""
DATA_SHARE_MAX: Final = 1 / 2
"""No rule may put more than this share of the keys, or of the bytes, into one slot."""
SMALL_BYTES: Final = 64 << 20
"""A slot of up to this size may hold any share of the bytes."""
LOAD_SHARE_MAX: Final = 2 / 3
LOAD_PER_GAIN_MAX: Final = 10
"""Nor may a rule put more than that share of the work into one slot.

This counts only work that could have been spread, and only if it is over LOAD_PER_GAIN_MAX times
the work that the rule helps.
"""
REQUESTS_MAX: Final = 256
"""Learning uses up to this many of the most frequent key sets, and as many evenly spaced ones."""
KEYS_MAX: Final = 1024
"""The limit on the keys in each of those two selections, because learning blocks the router."""
CANDIDATES_MAX: Final = 12
ROUNDS_MAX: Final = 8
LEARNED_MAX: Final = RULES_MAX // 2
LEARNED_BYTES_MAX: Final = ENCODED_BYTES_MAX // 2
"""The limits on learned rules. They leave room for the operator's within the overall limits."""

Keys = frozenset[bytes]
Candidate = tuple[Rule, ...]


def learn_groups(sample: Sample, groups: KeyGroups) -> KeyGroups:
    """Return the hashing rules `groups`, plus new ones that keep a request's keys together.

    The new rules put keys in one slot if requests in `sample` use them together. Requests that are
    cheap across shards, such as MGET or a block of independent commands, teach nothing. But no new
    rule parts the keys of any request.
    """
    counts = Counter(
        frozenset(request.keys)
        for request in sample.requests
        if request.needs_one_shard and not request.everywhere
    )
    stride = max(len(counts) // REQUESTS_MAX, sum(map(len, counts)) // KEYS_MAX) + 1
    spread = list(counts.items())[::stride]
    requests = _limited(counts.most_common(REQUESTS_MAX)) | _limited(spread)
    for _ in range(ROUNDS_MAX):
        if (better := _improve(groups, requests, sample)) is None:
            break
        groups = better
    return groups


def prune_groups(sample: Sample, groups: KeyGroups) -> KeyGroups:
    """Return the hashing rules `groups`, minus any that put most of the data in one slot.

    Only rules from `learn_groups` are dropped. Rules that the operator configured are kept.
    """
    kept = (rule for rule in groups.learned if not _gathers_data(groups, (rule.prefix,), sample))
    return groups.with_learned(kept)


def _limited(requests: list[tuple[Keys, int]]) -> dict[Keys, int]:
    totals = accumulate(len(keys) for keys, _ in requests)
    return dict(compress(requests, (total <= KEYS_MAX for total in totals)))


def _improve(groups: KeyGroups, requests: dict[Keys, int], sample: Sample) -> KeyGroups | None:
    """Return `groups` plus the new rules that make the most requests single-slot.

    Return None if no rules help enough. `requests` maps each set of keys to the number of requests
    that use it.
    """
    apart = {keys: count for keys, count in requests.items() if _spans(groups, keys)}
    movable = {keys: count for keys, count in apart.items() if not any(map(has_tag, keys))}
    configured = tuple(rule.prefix for rule in groups.with_learned(()).rules)
    # Give different prefixes one tag only if no rule for a common prefix helps.
    for propose in (_prefix_rules, _tag_rules):
        best, best_gain = None, SUPPORT_MIN - 1
        for candidate in propose(groups, movable)[:CANDIDATES_MAX]:
            if any(rule.prefix.startswith(configured) for rule in candidate):
                continue  # the longer prefix would override the operator's rule
            try:
                trial = groups.with_learned([*groups.learned, *candidate])
            except RuleError:
                continue  # too many rules, or too long
            size = len(KeyGroups.of(trial.learned).encode())
            if len(trial.learned) > LEARNED_MAX or size > LEARNED_BYTES_MAX:
                continue
            prefixes = tuple(rule.prefix for rule in candidate)
            gain = sum(count for keys, count in apart.items() if not _spans(trial, keys))
            if gain > best_gain and not (
                _parts_keys(groups, trial, prefixes, sample)
                or _gathers_data(trial, prefixes, sample)
                or _gathers_load(trial, prefixes, sample)
            ):
                best, best_gain = trial, gain
        if best is not None:
            return best
    return None


def _spans(groups: KeyGroups, keys: Iterable[bytes]) -> bool:
    return len({groups.hashed_part(key) for key in keys}) > 1


def _parts_keys(
    before: KeyGroups, after: KeyGroups, prefixes: tuple[bytes, ...], sample: Sample
) -> bool:
    """Return whether the new rules for `prefixes` spread a request that needed only one slot."""
    return any(
        not _spans(before, keys) and _spans(after, keys)
        for keys in (request.keys for request in sample.requests if len(request.keys) > 1)
        if any(key.startswith(prefixes) for key in keys)
    )


def _gathers_data(groups: KeyGroups, prefixes: tuple[bytes, ...], sample: Sample) -> bool:
    """Return whether the hashing rules `groups` put most sampled keys or bytes in one slot.

    Only the slots of keys that start with one of `prefixes` are checked.
    """

    def largest_share(sizes: Sequence[tuple[bytes, int]]) -> float:
        fed = {groups.hashed_part(key) for key, _ in sizes if key.startswith(prefixes)}
        slots: Counter[bytes] = Counter()
        for key, size in sizes:
            if (part := groups.hashed_part(key)) in fed:
                slots[part] += size
        return max(slots.values(), default=0) / max(sum(size for _, size in sizes), 1)

    byte_share = largest_share(sample.weighed or sample.stored)
    return largest_share([(key, 1) for key, _ in sample.stored]) > DATA_SHARE_MAX or (
        byte_share > DATA_SHARE_MAX and byte_share * sample.data_bytes > SMALL_BYTES
    )


def _gathers_load(groups: KeyGroups, prefixes: tuple[bytes, ...], sample: Sample) -> bool:
    """Return whether the rules for `prefixes` would serialize much work to help a few requests."""
    slots: defaultdict[bytes, defaultdict[bytes, float]] = defaultdict(lambda: defaultdict(float))
    total_us = helped_us = 0.0
    for request in sample.requests:
        work_us = request.microseconds * request.weight
        total_us += work_us
        keys = [key for key in request.keys if key.startswith(prefixes)]
        if not request.needs_one_shard:
            for key in keys:
                slots[groups.hashed_part(key)][key] += work_us / len(request.keys)
        elif keys:
            helped_us += work_us
    # A slot's busiest key is serial anyway.
    gathered_us = max((sum(us.values()) - max(us.values()) for us in slots.values()), default=0)
    return gathered_us > max(LOAD_SHARE_MAX * total_us, LOAD_PER_GAIN_MAX * helped_us)


def needs_weighing(sample: Sample, groups: KeyGroups) -> bool:
    """Return whether the sample's `weighed` keys, which are costly to draw, could matter."""
    may_teach = any(one.needs_one_shard for one in sample.requests)
    return sample.data_bytes > SMALL_BYTES and (may_teach or bool(groups.learned))


def _prefix_rules(_: KeyGroups, requests: dict[Keys, int]) -> list[Candidate]:
    """Propose rules that hash keys by their common prefix, the most useful first.

    For example, if requests use `user:7:cart` with `user:7:name`, a rule can hash both as `user:7`.
    `requests` maps each set of keys to the number of requests that use it.
    """
    # (separator, first word, depth) -> the number of requests for each shared key prefix
    families: defaultdict[tuple[bytes, bytes, int], Counter[bytes]] = defaultdict(Counter)
    for keys, count in requests.items():
        for separator in SEPARATORS:
            shared = shared_segments(keys, separator)
            if shared and (word := fixed_part(shared[0])):
                families[separator, word, len(shared)][separator.join(shared)] += count
    ranked: list[tuple[int, int, Candidate]] = []
    for (separator, word, depth), names in families.items():
        common = names.most_common(NAMED_GROUPS_MAX)
        named = tuple(
            Rule(fixed_part(name + separator), depth, separator)
            for name, n in common
            if n >= SUPPORT_MIN
        )
        if named:
            ranked.append((sum(n for _, n in common), depth, named))
        if len(names) > NAMED_GROUPS_MAX or (len(names) > 1 and not named):
            shared = shared_segments(names, separator)
            prefix = fixed_part(separator.join(shared) + separator) if shared else word
            ranked.append((names.total(), depth, (Rule(prefix, depth, separator),)))
    ranked.sort(key=lambda entry: entry[:2], reverse=True)
    return [candidate for _, _, candidate in ranked]


def _tag_rules(groups: KeyGroups, requests: dict[Keys, int]) -> list[Candidate]:
    """Return candidate rules that give the same hash tag to key prefixes that are used together.

    `requests` maps each sampled set of keys to the number of requests that used it.
    """
    stems = _stems(requests)
    components: list[Counter[bytes]] = []  # sets of keys used together, with their use counts
    owners: dict[bytes, Counter[bytes]] = {}  # stem -> the component that has its keys
    for keys, count in requests.items():
        if all(stems[key] for key in keys if key):
            joined = Counter(dict.fromkeys(sorted(keys), count))
            used = {id(owners[stems[key]]) for key in keys if stems[key] in owners}
            for component in components:
                if id(component) in used:
                    joined.update(component)
            components = [joined, *(other for other in components if id(other) not in used)]
            owners.update((stems[key], joined) for key in joined)
    components.sort(key=Counter.total, reverse=True)
    return [tuple(_tag_component(groups, keys, stems)) for keys in components]


def _tag_component(
    groups: KeyGroups, keys: Counter[bytes], stems: dict[bytes, bytes]
) -> Iterator[Rule]:
    """Yield rules that put all `keys` in one slot, by giving their prefixes one hash tag.

    `keys` maps each key to its use count. `stems` maps each key to the prefix that its rule should
    match, such as `user:` for `user:7`.
    """
    # Reuse the tag that these keys use most, so that the busiest keys stay in their slot. Only a
    # tag that is a prefix of the stem qualifies. For example, the untagged key `user:7` is its own
    # tag, but it names just one user of many.
    parts: Counter[bytes] = Counter()
    ruled: Counter[bytes] = Counter()  # these come first, because other keys already rely on them
    for key, count in keys.items():
        part, rule = groups.hashed_part(key), groups.rule_for(key)
        if stems[key].startswith(part) or (rule and rule.tag):
            (ruled if rule else parts)[part] += count
    parts = Counter([EMPTY_KEY_TAG]) if b"" in keys else ruled or parts
    tag = parts.most_common(1)[0][0] if parts else min(stems[key] for key in keys)
    for stem in sorted({stems[key] for key in keys if groups.hashed_part(key) != tag}):
        yield Rule(stem, tag=tag)


def _stems(requests: dict[Keys, int]) -> dict[bytes, bytes]:
    """Map each key to its longest prefix that many requests share, or to b"" if it has none.

    For example, `user:7:cart` maps to `user:` if the requests name many different users. `requests`
    maps each set of keys to the number of requests that use it.
    """
    uses: Counter[bytes] = Counter()
    for keys, count in requests.items():
        uses.update(dict.fromkeys(keys, count))
    prefixes = {key: _prefixes_of(key) for key in uses}
    seen: Counter[bytes] = Counter()
    for key, count in uses.items():
        seen.update(dict.fromkeys(prefixes[key], count))
    return {key: _stem(prefixes[key], seen) for key in uses}


def _prefixes_of(key: bytes) -> list[bytes]:
    boundaries = islice(BOUNDARY.finditer(fixed_part(key)), STEM_WORDS_MAX)
    return [key[: found.start()] for found in boundaries if found.start()]


def _stem(prefixes: Sequence[bytes], seen: Counter[bytes]) -> bytes:
    stem = b""
    for prefix in prefixes:
        if seen[prefix] < max(SUPPORT_MIN, STEM_SHARE * seen[stem]):
            break
        stem = prefix
    return stem
