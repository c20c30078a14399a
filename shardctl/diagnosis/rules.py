"""Recommends key group rules, which put related keys on one shard without renaming them.

For example, a rule can hash `user:1234:cart` and `user:1234:name` by `user:1234` alone, as a hash
tag would. The rules are learned from sampled traffic, as a server with `shards auto` learns them.
They are then generalized, so that none contains an ID such as 1234.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from cluster.shape.learning import learn_groups
from cluster.shape.traffic import Kind, Request, Sample
from protocol.key_groups import KeyGroups, Rule

HOT_SHARE: Final = 0.1
"""A key used by this share of the scripts and transactions is hot, like a queue or a counter."""
IDENTIFIER: Final = re.compile(
    rb"""[^:/|\#]*@                                 # an email address
       | (?<![A-Za-z0-9]) (?: [0-9]                 # a word that is a number,
           | (?=[A-Za-z]*[0-9]) [A-Za-z0-9]{8}      # a hash,
           | [A-Za-z0-9]{24} | [a-f]{8}(?![a-z]) )  # or a token
       | [0-9]{2} | [^\x20-\x7e]""",
    re.VERBOSE,
)


def recommend(sample: Sample, groups: KeyGroups) -> tuple[KeyGroups, int]:
    """Learn key group rules from the traffic in `sample`, and return `groups` with them added.

    Also return the number of rules that were withheld because they would reveal an ID from a key
    name, such as a user's number or email address.
    """
    learned = learn_groups(sample, groups)
    # `shards auto` rejects a rule that puts most keys in one slot. For a queue we suggest it
    # anyway, because requests that share a hot key cannot run in parallel.
    queues = learn_groups(Sample(_with_hot_keys(sample)), learned).learned - learned.learned
    rules = learned.learned | {rule for rule in queues if not rule.tag}
    keys = {key for request in sample.requests for key in request.keys}
    keys.update(key for key, _ in sample.stored)
    prefixes = tuple(rule.prefix for rule in rules)
    others = [key for key in keys if not key.startswith(prefixes)]
    # A tag that equals its rule's prefix is only a label, so an ID can be cut from it too.
    labels = {rule.tag: _before_id(rule.tag) for rule in rules if rule.prefix == rule.tag}
    stated = [
        _anonymous(rule._replace(tag=labels.get(rule.tag) or rule.tag), others)
        for rule in sorted(rules)
    ]
    return groups.with_learned(filter(None, stated)), stated.count(None)


def _with_hot_keys(sample: Sample) -> list[Request]:
    requests = [one for one in sample.requests if one.kind is not Kind.SPLIT and len(one.keys) > 1]
    uses = Counter(key for request in requests for key in request.keys)
    hot = {key for key, count in uses.items() if count >= HOT_SHARE * len(requests)}
    return [request for request in requests if not hot.isdisjoint(request.keys)]


def _anonymous(rule: Rule, others: list[bytes]) -> Rule | None:
    """Shorten a key group rule's prefix so that it names no particular user, queue or the like.

    For example, `user:42:` becomes `user:`. Return None if no prefix is left, or if the rule's hash
    tag contains an ID. `others` are the sampled keys that no rule matches.
    """
    prefix = _before_id(rule.prefix)
    # A prefix may name a single group without containing an ID. For example, `bull:mail:`, hashed
    # up to the second colon, is one queue. Shorten it to `bull:`, unless that matches other keys.
    names_one_group = rule.depth > 1 and prefix.count(rule.separator) == rule.depth
    if prefix == rule.prefix and names_one_group:
        family = prefix.removesuffix(rule.separator).rpartition(rule.separator)[0] + rule.separator
        prefix = prefix if any(key.startswith(family) for key in others) else family
    if not prefix or IDENTIFIER.search(rule.tag):
        return None
    return rule._replace(prefix=prefix)


def _before_id(name: bytes) -> bytes:
    found = IDENTIFIER.search(name)
    return name[: found.start()] if found else name
