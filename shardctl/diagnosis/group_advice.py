"""Suggests key groups for `shardctl doctor`, and estimates how much data each would hold.

Key groups are rules that give keys an implied hash tag by prefix, so related keys share a shard.
"""

from __future__ import annotations

import random
import re
import shlex
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote_to_bytes

from protocol.settings.key_groups import NO_GROUPS, NONE, KeyGroups, Rule
from protocol.settings.words import bytes_of, text_of
from router.shape.traffic import Kind, Request, Sample
from shardctl.common.client import Client, ServerError, Target, checked
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS
from shardctl.common.render import human, number
from shardctl.common.status import parse_fields, parse_info, take_keyspace, with_prefix
from shardctl.diagnosis.rules import recommend

REQUESTS_MIN: Final = 50
RANDOM_KEYS: Final = 256
ADD: Final = "shardctl key-groups add "
ADVICE_MAX: Final = 3
SCAN_SECONDS_MAX: Final = 2.0
SCAN_COUNT: Final = 1000
SCANNED_KEYS_MAX: Final = 200_000
MEASURED_KEYS_MAX: Final = 2000
"""This and the SCAN limits apply per prefix and database. Beyond them, sizes are extrapolated."""
DOMINANT_SHARE: Final = 0.5


@dataclass(frozen=True, slots=True)
class Size:
    """The estimated size of the data that a suggested key group rule would match.

    `groups` is the number of distinct hash tags that the rule would give those keys.
    """

    keys: int
    bytes: int
    groups: int
    largest_group_percent: float  # as a share of all keys in the server


@dataclass(frozen=True, slots=True)
class Advice:
    prefix: str  # escaped for printing
    requests: int  # the estimated number of cross-shard requests that the rule would help
    size: Size | None  # None if the server refused a command that measures it
    rule: str
    command: str

    def describe(self) -> str:
        text = (
            f"About {number(self.requests)} cross-shard requests, such as scripts and "
            f"transactions, used keys that start with '{self.prefix}'."
        )
        if self.size is not None:
            size = self.size
            text += (
                f" That prefix holds about {human(size.bytes)} in {number(size.keys)} keys, which "
                f"would form {number(size.groups)} group{'s' * (size.groups != 1)}."
            )
            if size.largest_group_percent > 100 * DOMINANT_SHARE:
                text += (
                    f" Caution: one slot would hold {size.largest_group_percent:.0f}% of all keys "
                    "and could not be split. That suits a queue, but not independent records."
                )
        return f"{text} This rule would help to keep each on one shard:"


def advise(target: Target, text: str) -> list[Advice]:
    """Suggest key groups for the server at `target`: prefix rules that put related keys in a slot.

    `text` is the server's reply to INFO cluster crosskeys. Raises ProtocolError, OSError.
    """
    info = parse_info(text)
    if info.get("cluster_enabled") == "1":
        return []
    requests = sampled_requests(info)
    if not requests:
        return []
    frequent = {_last_field(line, "key") for line in with_prefix(info, "cross_key").values()}
    advice = []
    for count, rule in candidates(requests, _random_keys(target), _active_groups(target)):
        group, prefix = KeyGroups.of([rule]), _shell_word(rule.prefix)
        dashes = "-- " * rule.prefix.startswith(b"-")
        command = f"{ADD}{dashes}{prefix} {_shell_word(rule.form())}"
        size = _size(target, group, frequent)
        advice.append(Advice(printable(rule.prefix), count, size, f"key-group {group}", command))
    return advice


def one_command(advice: Sequence[Advice]) -> str:
    """Return the command that applies all the rules, with a single restart."""
    pairs = [one.command.removeprefix(ADD).removeprefix("-- ") for one in advice]
    dashes = "-- " * any(one.prefix.startswith("-") for one in advice)
    return f"{ADD}{dashes}{' '.join(pairs)}"


def sampled_requests(info: Mapping[str, str]) -> list[Request]:
    """Parse from INFO the cross-shard scripts and transactions that the workers have sampled."""
    requests = []
    for value in with_prefix(info, "cross_sample").values():
        fields, _, words = value.partition(",keys=")
        keys = tuple(map(unquote_to_bytes, words.split(" ")))
        requests.append(Request(Kind.DEPENDENT, keys, weight=parse_fields(fields)["requests"]))
    return requests


def candidates(
    requests: Sequence[Request], stored: Sequence[bytes], active: KeyGroups
) -> list[tuple[int, Rule]]:
    """Choose the key group rules that would keep the most `requests` on a single shard.

    Return (number of requests helped, rule) pairs, best first. `stored` is a sample of the server's
    keys. The requests that the `active` rules already help are not sampled, so a rule is replaced
    only by one that joins its groups.
    """
    sample = Sample(requests, [(key, 1) for key in stored])
    for rule in recommend(sample, NO_GROUPS).rules:
        for old in active.rules:
            if 0 < rule.depth < old.depth and rule == old._replace(depth=rule.depth):
                active = active.without(old.prefix)
    groups = recommend(sample, active)
    covered: Counter[Rule] = Counter()
    for request in requests:
        if len({groups.hashed_part(key) for key in request.keys}) == 1:
            rules = sorted(groups.learned.intersection(map(groups.rule_for, request.keys)))
            covered.update(dict.fromkeys(rules, request.weight))
    best = [rule for rule, count in covered.most_common(ADVICE_MAX) if count >= REQUESTS_MIN]
    tags = {rule.tag for rule in best if rule.tag}  # rules that share a tag only work together
    return [(n, rule) for rule, n in covered.most_common() if rule in best or rule.tag in tags]


def _active_groups(target: Target) -> KeyGroups:
    with Client(target) as client:
        info = parse_info(str(client.call("INFO", "server")))
    return KeyGroups.decode(info.get("shardis_key_groups", NONE))


def _random_keys(target: Target) -> list[bytes]:
    """Return random keys from the largest database, or [] if this user may not list keys."""
    with Client(target, exact=True) as client:
        sizes = take_keyspace(client)
        largest = max(sizes, key=lambda database: sizes[database]["keys"], default=0)
        _, *keys = client.call_all([("SELECT", str(largest)), *[("RANDOMKEY",)] * RANDOM_KEYS])
    return [bytes_of(key) for key in keys if isinstance(key, str)]


def _last_field(value: str, name: str) -> bytes:
    escaped = bytes_of(value.partition(f",{name}=")[2])
    return re.sub(rb"\\x([0-9a-f]{2})", lambda found: bytes.fromhex(found[1].decode()), escaped)


def _shell_word(word: bytes) -> str:
    if word.isascii() and word.decode().isprintable():
        return shlex.quote(word.decode())
    return "$'" + "".join(f"\\x{byte:02x}" for byte in word) + "'"


def _size(target: Target, rule: KeyGroups, frequent: set[bytes]) -> Size | None:
    """Estimate the number and size of the keys that `rule` matches, by scanning all databases.

    Sizes are measured for a random sample, and for every matching key in `frequent`. Return None if
    the server refuses a command.
    """
    prefix = rule.rules[0].prefix
    hot = {key for key in frequent if key.startswith(prefix)}
    keys = size = groups = largest = 0.0
    total = 0
    try:
        with Client(target, exact=True) as client:
            for database, counts in take_keyspace(client).items():
                total += counts["keys"]
                client.call("SELECT", str(database))
                found, scale = _scan(client, prefix)
                # Hot keys, such as a queue's list, are the likeliest to be large: measure them all.
                cold = list(found - hot)
                sample = random.sample(cold, min(len(cold), MEASURED_KEYS_MAX))
                size += _memory(client, list(hot))
                size += _memory(client, sample) * scale * len(cold) / max(len(sample), 1)
                keys += len(found) * scale
                keys_by_group = Counter(map(rule.hashed_part, found))
                largest = max(largest, max(keys_by_group.values(), default=0) * scale)
                # Scale up only the groups that a partial scan saw once. Seeing a group repeatedly
                # suggests that there are few groups, and that the scan has found them.
                groups += sum(scale if count == 1 else 1 for count in keys_by_group.values())
    except ServerError:
        return None
    return Size(round(keys), round(size), round(groups), min(100 * largest / max(total, 1), 100))


def _scan(client: Client, prefix: bytes) -> tuple[set[bytes], float]:
    """Scan for keys with the prefix, within limits on time and count.

    Return the keys found, and the factor by which to multiply their number to estimate the total.
    """
    pattern = text_of(re.sub(rb"[\\*?\[\]]", rb"\\\g<0>", prefix) + b"*")
    deadline = time.monotonic() + SCAN_SECONDS_MAX
    found: set[bytes] = set()
    for cursor, keys in client.scan_pages("MATCH", pattern, "COUNT", str(SCAN_COUNT)):
        found.update(map(bytes_of, keys))
        if cursor != "0" and (len(found) >= SCANNED_KEYS_MAX or time.monotonic() > deadline):
            return found, SLOTS / (int(cursor) % SLOTS + 1)  # SCAN visits the slots in order
    return found, 1.0


def _memory(client: Client, keys: list[bytes]) -> int:
    sizes = client.call_all([("MEMORY", "USAGE", text_of(key)) for key in keys])
    return sum(filter(None, checked(sizes)))
