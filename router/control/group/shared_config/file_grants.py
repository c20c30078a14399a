"""Withdraws the rights that a group's files used to give a user, and that none gives now. No I/O.

A member on a new volume cannot tell whether its file is older or newer than a command. So such
files only ever restrict a user:

1. The ledger records the rights that all members' files have given at the same time. A file that
   ACL LOAD has read stands for all, because the other members do not read theirs.
2. A recorded right that no file gives any more leaves the record and the user. What the files
   still give of it stays, such as ~app:* of ~*.
3. A right that a command adds leaves the record, until all files have it.

Permissions are passed as values of the facet RULES. Those of another release change nothing.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Final, NamedTuple

from protocol.settings.words import bytes_of
from router.acl.rights import Kind, Rights, common, is_covered, rights_of, selector_with, within
from router.acl.rules import RuleError, Rules, User
from router.control.group.shared_config import users
from router.control.group.shared_config.ledger import GRANTED, WEAK, Entry, Ledger

NOTHING: Final = json.dumps(["sanitize-payload", "resetchannels", "-@all"])
UNREADABLE: Final = (RuleError, TypeError, ValueError)

Selectors = list[Rights]
"""A user's permissions, beginning with the root selector."""


class Loss(NamedTuple):
    former: str  # what all files have given
    files: Sequence[str]  # what each gives now


@dataclass(eq=False, repr=False)
class FileGrants:
    _ledger: Ledger
    _rules: Rules

    def note_load(self, name: str, loaded: str) -> None:
        self._ledger.put(GRANTED + name, loaded)

    def note_command(self, name: str, before: str, after: str) -> None:
        """Forget the recorded rights that a command has added, whole or in part."""
        if before == after or (entry := self._ledger.entries.get(GRANTED + name)) is None:
            return
        with contextlib.suppress(*UNREADABLE):
            old, new, (root, *others) = map(self._selectors, (before, after, entry.value))
            added = new[0] - within(new[0], old[0])
            fresh = [one for one in new[1:] if not is_covered(one, old)]
            if not (fresh or within(added, root)):
                return
            kept = [frozenset(x for x in root if not within(added, frozenset([x])))]
            kept += (one for one in others if not any(is_covered(x, [one]) for x in fresh))
            if kept != [root, *others]:
                self._ledger.put(GRANTED + name, self._text(kept, [entry.value]))

    def observe(self, name: str, files: Iterable[str]) -> Loss | None:
        """Record what each member's file gives a user. Return the loss, if they give less now."""
        texts = sorted(set(files))  # every member must write the same entry
        stamp, former = self._ledger.entries.get(GRANTED + name, (WEAK, NOTHING))
        if former in texts:  # that file gives all of it, and no more
            return None
        record, loss = texts[0], Loss(former, texts)
        if len(texts) > 1:
            try:
                old, filed = self._selectors(former), [*map(self._selectors, texts)]
            except UNREADABLE:
                return None
            root, *others = _restricted(old, old, filed)
            for selector in (x for one in filed for x in one[1:]):
                if all(is_covered(selector, one) for one in filed) and selector not in others:
                    others.append(selector)
            new = [root | reduce(common, (one[0] for one in filed)), *others]
            if _is_equivalent(new, old):
                return None
            record = self._text(new, [*texts, former])
        if record != former:
            self._ledger.keep_later(GRANTED + name, Entry(stamp + 1, record))
        return loss if former != NOTHING else None

    def without(self, live: str, loss: Loss) -> str:
        """Return the permissions `live` without the rights that the files have lost."""
        try:
            old, former, *filed = map(self._selectors, (live, loss.former, *loss.files))
        except UNREADABLE:
            return live
        if (new := _restricted(old, former, filed)) == old:
            return live
        models = [live, *loss.files]
        if not self.allows_more(text := self._text(new, models), live):
            return text
        # INCR needs one pattern that allows both reads and writes, and narrowing two can make one.
        return self._text([new[0] & old[0], *(one for one in new[1:] if one in old)], models)

    def allows_more(self, first: str, second: str) -> bool:
        """Whether the `first` permissions may allow what the `second` do not."""
        try:
            one, other = self._user(first), self._user(second)
        except UNREADABLE:
            return True
        catalog = self._rules.catalog
        return not all(any(b.covers(a, catalog) for b in other.selectors) for a in one.selectors)

    def _user(self, text: str) -> User:
        words = [bytes_of(str(rule)) for rule in json.loads(text)]
        return self._rules.changed(self._rules.new_user(b""), words)

    def _selectors(self, text: str) -> Selectors:
        return [rights_of(one, self._rules.catalog) for one in self._user(text).selectors]

    def _text(self, selectors: Selectors, models: Sequence[str]) -> str:
        """Return the rules for `selectors`, with the flags of the first of the `models`."""
        user, *others = map(self._user, models)
        known = [selector for one in (*others, user) for selector in one.selectors]
        user.selectors = [selector_with(one, known, self._rules.catalog) for one in selectors]
        return users.facets_of(user.definition())[users.RULES]


def _restricted(live: Selectors, former: Selectors, files: Sequence[Selectors]) -> Selectors:
    """Return `live` without what `former` has and all `files` lack.

    The root selector loses single rights. Commands cannot edit any other, so it goes whole.
    """
    (root, *others), filed = live, [selector for one in files for selector in one]
    roots = frozenset().union(*(one[0] for one in files))
    gone = within(root, former[0]) - within(root, roots)
    lost = [one for one in others if is_covered(one, former) and not is_covered(one, filed)]
    result = [root - gone | within(roots, gone), *(one for one in others if one not in lost)]
    for selector in filed:
        if not is_covered(selector, result):
            is_root = any(selector is one[0] for one in files)
            sources = lost if is_root or not gone else [root, *lost]
            for part in (common(selector, one) for one in sources):
                if _has_commands(part) and not is_covered(part, result):
                    result.append(part)
    return result


def _has_commands(rights: Rights) -> bool:
    return any(right.kind in (Kind.COMMAND, Kind.FIRST_ARGUMENT) for right in rights)


def _is_equivalent(first: Selectors, second: Selectors) -> bool:
    pairs = (first, second), (second, first)
    return all(is_covered(a[0], b[:1]) and all(is_covered(x, b) for x in a[1:]) for a, b in pairs)
