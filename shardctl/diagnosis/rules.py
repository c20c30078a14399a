"""Recommends key group rules, which put related keys on one shard without renaming them.

For example, a rule can hash `user:1234:cart` and `user:1234:name` by `user:1234` alone, as a hash
tag would. The rules are learned from sampled traffic, as a server with `shards auto` learns them.
They are then generalized, so that none names one user or queue without need.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from protocol.settings.key_groups import KeyGroups, Rule
from router.shape.learning import learn_groups
from router.shape.traffic import Kind, Request, Sample

HOT_SHARE: Final = 0.1
"""A key used by this share of the scripts and transactions is hot, like a queue or a counter."""
GROUP_KEYS_MAX: Final = 8
"""A wider rule is harmless if it puts at most this many of the other sampled keys in any slot."""


def recommend(sample: Sample, groups: KeyGroups) -> KeyGroups:
    """Learn key group rules from the traffic in `sample`, and return `groups` with them added."""
    learned = learn_groups(sample, groups)
    # `shards auto` rejects a rule that puts most keys in one slot. For a queue we suggest it
    # anyway, because requests that share a hot key cannot run in parallel.
    queues = learn_groups(Sample(_with_hot_keys(sample)), learned).learned - learned.learned
    rules = learned.learned | {rule for rule in queues if not rule.tag}
    keys = {key for request in sample.requests for key in request.keys}
    keys.update(key for key, _ in sample.stored)
    prefixes = tuple(rule.prefix for rule in rules)
    others = [key for key in keys if not key.startswith(prefixes)]
    return groups.with_learned(_generalized(rule, others) for rule in sorted(rules))


def _with_hot_keys(sample: Sample) -> list[Request]:
    requests = [one for one in sample.requests if one.kind is Kind.DEPENDENT and len(one.keys) > 1]
    uses = Counter(key for request in requests for key in request.keys)
    hot = {key for key, count in uses.items() if count >= HOT_SHARE * len(requests)}
    return [request for request in requests if not hot.isdisjoint(request.keys)]


def _generalized(rule: Rule, others: list[bytes]) -> Rule:
    """Shorten a prefix that names a single group: `user:alice:` becomes `user:`.

    `others` are the sampled keys that no rule matches. The rule stays as it is if the shorter
    prefix would gather many of them in one slot, as `app:` would with `app:cache:*`.
    """
    prefix, separator = rule.prefix, rule.separator
    if rule.depth < 2 or prefix.count(separator) != rule.depth:
        return rule
    family = prefix.removesuffix(separator).rpartition(separator)[0] + separator
    sizes = Counter(rule.hashed_part(key) for key in others if key.startswith(family))
    is_harmless = max(sizes.values(), default=0) <= GROUP_KEYS_MAX
    return rule._replace(prefix=family) if is_harmless else rule
