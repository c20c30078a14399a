"""Tracks the values that a member's config and ACL files give to that member alone. No I/O.

1. Only commands are shared. Where none applies, each member follows its own files.
2. A value that differs from what the member last read or wrote in its files is *local*. It
   overrides the ledger on that member, until the ledger has a newer entry for its subject.
3. Once a local value is in every member's files, it *retires* the command that it overrides.
4. One member's edit undoes no revocation, even after a retirement (revocations.py).

A *subject* is "set DIRECTIVE", "user NAME", or LOGIN for masteruser and masterauth together. A
local value is dated by the ledger on the member's own volume. After an old volume is restored,
the files seem edited, but everything that the group has changed since is newer.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from protocol.settings.words import text_of
from router.config import BY_NAME, scopes
from router.control.group.shared_config import users
from router.control.group.shared_config.ledger import (
    ACL_LOAD,
    DROPPED,
    LOGIN,
    REMOVED,
    RETIRED,
    SETTING,
    USER,
    WEAK,
    Entries,
    Entry,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.record import Local, Record, View
from router.control.lifecycle.runtime_state import as_text

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

SETTINGS: Final = scopes.SHARED.difference(scopes.LOGIN)
DEFAULTS: Final[dict[str, str]] = {
    name: as_text(name, BY_NAME[name].default_value()) for name in SETTINGS
}
COMMAND_STAMP_MIN: Final = 100_000
"""Commands are dated by the clock. Lower timestamps are on values that 0.6.0 took from files."""


def view_of(values: ConfigValues, definitions: Mapping[bytes, Sequence[str]]) -> View:
    texts = {name: as_text(name, values[name]) for name in SETTINGS}
    view = {SETTING + name: text for name, text in texts.items() if text != DEFAULTS[name]}
    view.update([login_entry((values["masteruser"], values["masterauth"]))])
    for name, definition in definitions.items():
        for facet, value in users.facets_of(definition).items():
            view[users.key_of(text_of(name), facet)] = value
    return view


def login_entry(login: Sequence[str]) -> tuple[str, str]:
    return LOGIN + fingerprint(login), json.dumps(login)


def subject_of(key: str) -> str:
    if key.startswith(RETIRED):
        return key.removeprefix(RETIRED)
    if key.startswith(USER):
        return key.rpartition(" ")[0]
    return LOGIN if key.startswith(LOGIN) else key


def user_text(facets: users.Facets) -> str:
    return json.dumps(facets, sort_keys=True)


def after_reading(files: View, stored: Record, ledger: Ledger) -> dict[str, Local]:
    """Return the local values, by subject, of a member that starts with `files` and `stored`."""
    new, old, written = (
        by_subject(view.items()) for view in (files, stored.current, stored.writing or {})
    )
    edited = [
        one
        for one in new.keys() | old.keys()
        if new.get(one) != old.get(one)
        if stored.writing is None or new.get(one) != written.get(one)
    ]
    # Setting one directive of such a pair resets the other, if the file leaves that at its default.
    for pair in scopes.EXCLUSIVE:
        if (subjects := {SETTING + name for name in pair}).intersection(edited, new):
            edited += subjects.difference(edited, new)
    commands = in_force(ledger)
    in_order = sorted(commands.items(), key=lambda item: item[1])  # the newest login last
    known = by_subject(
        (key, one.value) for key, one in in_order if one.stamp != WEAK or key.startswith(USER)
    )
    local = dict(stored.local)
    for subject, entries in entries_of(ledger, edited).items():
        if (unset := _unset(subject)) is None:
            continue  # a directive of another release
        before, value = old.get(subject, unset), new.get(subject, unset)
        earlier = local.pop(subject, None)
        has_command = _is_commanded(subject, entries)
        shared = known.get(subject, unset if has_command else before)
        shared = earlier.shared if earlier else shared
        if subject.startswith(USER) and has_command:
            texts = earlier.value if earlier else shared, before, value
            value = user_text(users.with_edit(*map(json.loads, texts)))
        if value != shared or has_command:  # an edit that repeats a command can retire it
            local[subject] = Local(value, shared, _latest(entries))
    return local


def superseded(local: Mapping[str, Local], ledger: Ledger) -> list[str]:
    """Return the subjects in `local` that the group has set or retired since. O(ledger)"""
    found = entries_of(ledger, local)
    return [one for one, entries in found.items() if _latest(entries) > local[one].stamp]


def retired(ledger: Ledger) -> set[str]:
    """Return the subjects that the ledger mentions, but to which no command applies. O(ledger)"""
    candidates = (
        subject_of(key)
        for key, (stamp, _) in ledger.entries.items()
        if key.startswith(RETIRED) or WEAK < stamp < COMMAND_STAMP_MIN
    )
    found = entries_of(ledger, (one for one in candidates if _unset(one) is not None))
    return {one for one, entries in found.items() if not _is_commanded(one, entries)}


def in_force(ledger: Ledger) -> Entries:
    """Return the ledger's entries without those of retired subjects. O(ledger)"""
    if not (ignored := retired(ledger)):
        return dict(ledger.entries)
    return {key: one for key, one in ledger.entries.items() if subject_of(key) not in ignored}


def agree(ledger: Ledger, subject: str, local: Local, *, is_in_files: bool) -> None:
    """End a local value that is in effect on every member.

    If it is not in all their files, part of a command still applies, such as the revocation of a
    password that the files list. That command's entry is then amended instead of retired.
    """
    entries = entries_of(ledger, [subject])[subject]
    has_command = _is_commanded(subject, entries)
    # Without a clock, the entries get the earliest possible timestamps, so a command that is in
    # flight on another member wins.
    draft = Ledger(lambda: 0, entries)
    # Entries are updated even if they are then retired. Every member must write the same ones.
    if subject == LOGIN:
        draft.put(*login_entry(json.loads(local.value)))
    elif subject in entries:
        draft.put(subject, local.value)
    elif entries.keys() - {RETIRED + subject}:
        name = subject.removeprefix(USER)
        before, after = map(json.loads, (local.shared, local.value))
        known = users.users_in(draft).get(name, {})
        users.record_change(draft, name, known, before, after, DROPPED)
    if is_in_files or not has_command:
        draft.trim()
        draft.put(RETIRED + subject, fingerprint(_changes(draft.entries)))
    ledger.merge(draft.entries)


def is_commanded(ledger: Ledger, subject: str) -> bool:
    """Whether a command applies to `subject`. O(ledger)"""
    return _is_commanded(subject, entries_of(ledger, [subject])[subject])


def rebase_user(ledger: Ledger, name: str, facets: users.Facets) -> users.Facets:
    """Replace a retired user's entries with `facets`, as the base for a command. Return them."""
    entries = entries_of(ledger, [USER + name])[USER + name]
    known = users.by_user((key, one.value) for key, one in entries.items()).get(name, {})
    base = known | dict.fromkeys(users.live(known), DROPPED if facets else REMOVED) | facets
    stamp = _latest(entries) + 1
    ledger.merge({users.key_of(name, facet): Entry(stamp, x) for facet, x in base.items()})
    return base


def value_in(files: Mapping[str, str], subject: str) -> str | None:
    """Return a subject's value in the result of `by_subject`, or None if it is unknown."""
    return files.get(subject, _unset(subject))


def _unset(subject: str) -> str | None:
    """Return the value of a subject that a file does not mention, or None if it is unknown."""
    if subject.startswith(USER):
        return user_text({})
    return json.dumps(("", "")) if subject == LOGIN else DEFAULTS.get(subject.removeprefix(SETTING))


def by_subject(items: Iterable[tuple[str, str]]) -> dict[str, str]:
    pairs = list(items)
    values = {subject_of(key): text for key, text in pairs if key.startswith((SETTING, LOGIN))}
    found = users.by_user(pairs)
    return values | {USER + name: user_text(users.effective(one)) for name, one in found.items()}


def entries_of(ledger: Ledger, subjects: Iterable[str]) -> dict[str, Entries]:
    """Return the entries that concern each subject. ACL LOAD concerns every user."""
    found = {one: ledger.select([ACL_LOAD] * one.startswith(USER)) for one in subjects}
    for key, entry in ledger.entries.items() if found else ():
        if (subject := subject_of(key)) in found:
            found[subject][key] = entry
    return found


def _latest(entries: Entries) -> int:
    return max((one.stamp for one in entries.values()), default=WEAK)


def _changes(entries: Entries) -> Entries:
    return {k: one for k, one in entries.items() if one.stamp != WEAK and not k.startswith(RETIRED)}


def _is_commanded(subject: str, entries: Entries) -> bool:
    # A hash, unlike a timestamp, cannot hide a concurrent command from a member with a slow clock.
    changes, (_, retired_hash) = _changes(entries), entries.get(RETIRED + subject, (WEAK, ""))
    return _latest(changes) >= COMMAND_STAMP_MIN and fingerprint(changes) != retired_hash
