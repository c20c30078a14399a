"""Tracks the values that a member's config and ACL files give to that member alone. No I/O.

1. Only commands write to the ledger, the map that a sentinel group shares.
2. A value that differs from what the member last read or wrote in its files is *local*. It
   overrides the ledger on that member, until the ledger has a newer entry for its subject.
3. A local value enters the ledger once it is in effect on every member, so that changes nothing.

A *subject* is "set DIRECTIVE", "user NAME", or LOGIN for masteruser and masterauth together. A
local value is dated by the ledger on the member's own volume. After an old volume is restored,
the files seem edited, but everything that the group has changed since is newer.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from protocol.settings.words import text_of
from router.config import BY_NAME, scopes
from router.control.group.shared_config import users
from router.control.group.shared_config.ledger import (
    ACL_LOAD,
    LOGIN,
    SETTING,
    USER,
    WEAK,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.record import Local, Record, View
from router.control.lifecycle.runtime_state import as_text

SETTINGS: Final = scopes.SHARED.difference(scopes.LOGIN)
DEFAULTS: Final = {name: as_text(name, BY_NAME[name].default_value()) for name in SETTINGS}


def view_of(values: Mapping[str, Any], definitions: Mapping[bytes, Sequence[str]]) -> View:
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
    if key.startswith(USER):
        return key.rpartition(" ")[0]
    return LOGIN if key.startswith(LOGIN) else key


def user_text(facets: users.Facets) -> str:
    return json.dumps(facets, sort_keys=True)


def after_reading(files: View, stored: Record, ledger: Ledger) -> dict[str, Local]:
    """Return the local values, by subject, of a member that starts with `files` and `stored`."""
    new, old, written = (
        _by_subject(view.items()) for view in (files, stored.current, stored.writing or {})
    )
    edited = [
        one
        for one in new.keys() | old.keys()
        if new.get(one) != old.get(one)
        if stored.writing is None or new.get(one) != written.get(one)
    ]
    in_order = sorted(ledger.entries.items(), key=lambda item: item[1])  # the newest login last
    known = _by_subject(
        (key, one.value) for key, one in in_order if one.stamp != WEAK or key.startswith(USER)
    )
    local = dict(stored.local)
    for subject, stamp in _stamps(ledger, edited).items():
        if (unset := _unset(subject)) is None:
            continue  # a directive of another release
        before, value = old.get(subject, unset), new.get(subject, unset)
        earlier = local.pop(subject, None)
        shared = known.get(subject, before if stamp == WEAK else unset)
        shared = earlier.shared if earlier else shared
        if subject.startswith(USER):
            texts = earlier.value if earlier else shared, before, value
            value = user_text(users.with_edit(*map(json.loads, texts)))
        if value != shared:
            local[subject] = Local(value, shared, stamp)
    return local


def superseded(local: Mapping[str, Local], ledger: Ledger) -> list[str]:
    """Return the subjects in `local` that the group has set since. O(ledger), if there are any."""
    stamps = _stamps(ledger, local) if local else {}
    return [subject for subject, stamp in stamps.items() if stamp > local[subject].stamp]


def share(local: Mapping[str, Local], ledger: Ledger) -> None:
    """Make these local values the group's."""
    # Without a clock, the entries get the earliest possible timestamps, so a command that is in
    # flight on another member wins.
    draft, known = Ledger(lambda: 0, ledger.entries), users.users_in(ledger)
    for subject, one in sorted(local.items()):
        if subject.startswith(USER):
            name, facets = subject.removeprefix(USER), map(json.loads, (one.shared, one.value))
            users.record_change(draft, name, known.get(name, {}), *facets, is_in_file=True)
        elif subject == LOGIN:
            draft.put(*login_entry(json.loads(one.value)))
        else:
            draft.put(subject, one.value)
    ledger.merge(draft.entries)


def _unset(subject: str) -> str | None:
    """Return the value of a subject that a file does not mention, or None if it is unknown."""
    if subject.startswith(USER):
        return user_text({})
    return json.dumps(("", "")) if subject == LOGIN else DEFAULTS.get(subject.removeprefix(SETTING))


def _by_subject(items: Iterable[tuple[str, str]]) -> dict[str, str]:
    pairs = list(items)
    values = {subject_of(key): text for key, text in pairs if key.startswith((SETTING, LOGIN))}
    found = users.by_user(pairs)
    return values | {USER + name: user_text(users.effective(one)) for name, one in found.items()}


def _stamps(ledger: Ledger, subjects: Iterable[str]) -> dict[str, int]:
    """Return when the group last set each subject. ACL LOAD sets every user."""
    loaded_at, _ = ledger.entries.get(ACL_LOAD, (WEAK, ""))
    stamps = {one: loaded_at if one.startswith(USER) else WEAK for one in subjects}
    for key, entry in ledger.entries.items():
        if (subject := subject_of(key)) in stamps:
            stamps[subject] = max(stamps[subject], entry.stamp)
    return stamps
