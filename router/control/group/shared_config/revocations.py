"""Keeps a group's files from granting what it has revoked, and revokes what they drop. No I/O.

1. Wherever a member follows its files (local_values.py), it takes only what `admitted` leaves.
2. A user that is removed from files is deleted on all members once no file has it. Until then the
   removal is a local edit, so one broken file cannot take the group's users.
3. A member on a new volume sees no edit. So the ledger marks each facet that is in the files, and
   one that was in all of them and is now in none is removed. If only some files had it, that also
   takes an edit, because replacing those machines must lose nothing. A file that ACL LOAD has read
   stands for all, except in rule 5. Permissions are followed right by right (file_grants.py).
4. Files rotate passwords freely: a password that they drop is not revoked.
5. A rollback of all files restores a user that files deleted. It also restores a revoked password,
   if the user would otherwise be left with one that has gone from all files.

A mark has the timestamp of the user's entry, so it lapses when a command grants the facet anew.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from router.acl.rules import Rules
from router.control.group.shared_config import local_values, users
from router.control.group.shared_config.file_grants import NOTHING, FileGrants, Loss
from router.control.group.shared_config.ledger import (
    ACL_LOAD,
    DROPPED,
    EXISTS,
    FILED,
    REMOVED,
    USER,
    WEAK,
    WITHDRAWN,
    Entry,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.record import Local, View
from router.control.group.shared_config.users import ENABLED, RULES, YES, Facets, is_credential

Pairs = set[tuple[str, str]]

IN_ALL: Final = "all"
LOADED: Final = "acl-load"
"""The mark of a facet that ACL LOAD has read. It sorts before IN_ALL, which thus replaces it."""
ADMIN_RULES: Final = json.dumps(["+acl|setuser"])


class Filed(NamedTuple):
    """What the members' files say about one user."""

    is_anywhere: bool
    common: Facets  # those in all files
    user: Facets  # the same, completed from this member's files, except for passwords
    gone: set[str]  # the facets that have been taken out of the files, and are in none now
    replaced: set[str]  # those of them that were in all files
    is_edited: bool  # this member has seen an edit
    has_credentials: bool  # some file lets the user log in
    loss: Loss | None


class Revocations:
    def __init__(self, ledger: Ledger, rules: Rules) -> None:
        self._ledger = ledger
        self._grants = FileGrants(ledger, rules)

    def admitted(self, name: str, facets: Facets, known: Facets) -> Facets:
        """Return a file's version of a user, without the grants that the group has revoked.

        `known` has the ledger's entries for that user, whether or not they are retired. They
        replace revoked permissions, and the passwords if none of the file's is left. A deleted user
        returns only with a new password, which an outdated file cannot have.
        """
        current, is_deleted = users.effective(known), known.get(EXISTS, "").startswith(REMOVED)
        revoked = {x for x in _credentials(facets) if _is_revoked(known, x)}
        result = {facet: value for facet, value in facets.items() if facet not in revoked}
        if not _credentials(result):
            if is_deleted:
                return {}
            result |= _credentials(current) if revoked else {}
        for facet in result.keys() & current.keys() & {ENABLED, RULES}:
            is_withdrawn = _withdrawn_key(name, facet, result[facet]) in self._ledger.entries
            if is_withdrawn and self._allows_more(facet, result[facet], current[facet]):
                result[facet] = current[facet]
        return result

    def note_command(
        self, name: str, before: Facets, after: Facets, files: View, marked: Collection[str]
    ) -> None:
        """Record what a command takes from the user `name` in any member's files.

        Call this before `users.record_change`, which records only what the ledger itself loses.
        `files` are this member's, and `marked` is that user's part of `marks`.
        """
        ledger = self._ledger
        self._grants.note_command(name, before.get(RULES, NOTHING), after.get(RULES, NOTHING))
        for facet in before.keys() & after.keys() & {ENABLED, RULES}:
            if before[facet] == after[facet]:
                continue
            key = users.key_of(name, facet)
            filed = files.get(key), before[facet] if facet in marked else None
            for value in filter(None, filed):
                if self._allows_more(facet, value, after[facet]):
                    ledger.suggest(_withdrawn_key(name, facet, value), "")
        if not (before and after):  # this member may have lacked the user
            for facet in sorted(filter(is_credential, marked)):
                if facet not in after and users.key_of(name, facet) not in ledger.entries:
                    ledger.put(users.key_of(name, facet), REMOVED)

    def note_load(self, files: View) -> None:
        """Record the users that ACL LOAD has just read from this member's `files`."""
        for name, facets in users.by_user(files.items()).items():
            for facet in facets:
                self._put_mark(name, facet, LOADED)
            self._grants.note_load(name, facets[RULES])

    def unlike_files(self, files: Sequence[View], present: Mapping[str, Facets]) -> list[str]:
        """Return the users in `present` that none of the `files` defines as they are."""
        members = [users.by_user(one.items()) for one in files]
        return [
            name
            for name, user in sorted(present.items())
            if all(user != one.get(name) for one in members)
            if not any(self._is_alike(user, one[name]) for one in members if name in one)
        ]

    def _is_alike(self, first: Facets, second: Facets) -> bool:
        one, other = first[RULES], second.get(RULES, NOTHING)
        return first == second | {RULES: one} and not (
            self._allows_more(RULES, one, other) or self._allows_more(RULES, other, one)
        )

    def compare_files(
        self,
        files: Sequence[View],
        local: Mapping[str, Local],
        logins: Pairs,
        present: Iterable[tuple[str, Facets]],
    ) -> list[str]:
        """Mark what the members' `files` have, and follow what has changed in all. O(ledger)

        `logins` has each (user, facet) with which members log in to each other, and `present` has
        the users in effect. Return the names of the users that have changed.
        """
        suspects = self._suspects(files, local)
        leaving = {name for name, one in suspects.items() if not one.is_anywhere}
        keeps_admin = not leaving or any(
            self._is_admin(x) for name, x in present if name not in leaving
        )
        changed = []
        with self._drafts(suspects) as drafts:
            for name, draft in drafts.items():
                needed = {facet for user, facet in logins if user == name}
                if self._follow(draft, name, suspects[name], needed, keeps_admin=keeps_admin):
                    changed.append(name)
        return changed

    def _suspects(self, files: Sequence[View], local: Mapping[str, Local]) -> dict[str, Filed]:
        """Update the marks. Return the users that the files may have changed."""
        members = [users.by_user(one.items()) for one in files]
        known_users, marks = users.users_in(self._ledger), self.marks()
        edits = {x.removeprefix(USER): one for x, one in local.items() if x.startswith(USER)}
        is_loaded, suspects = ACL_LOAD in self._ledger.entries, {}
        for name in sorted(set(marks).union(edits, *members)):
            lines = [set(one.get(name, {}).items()) for one in members]
            anywhere, common = set.union(*lines), set.intersection(*lines)
            known, marked = known_users.get(name, {}), marks.get(name, {})
            self._mark(name, known, anywhere, common)
            # Only a file that had a user can lose it by an edit, so that needs no mark.
            filed = marked.keys() | (users.live(known).keys() & {EXISTS})
            missing = {x for x in filed if (x, known.get(x, YES)) not in anywhere}
            replaced = {x for x in missing if marked.get(x) == IN_ALL}
            loaded = {x for x in missing if marked.get(x) == LOADED}
            gone = replaced | loaded | (missing & _edited_out(edits.get(name)))
            permissions = (one.get(name, {}).get(RULES, NOTHING) for one in members)
            loss = self._grants.observe(name, permissions) if anywhere else None
            if gone or loss or (common and (known or is_loaded) and not users.effective(known)):
                user = {x: text for x, text in lines[0] if not is_credential(x)} | dict(common)
                suspects[name] = Filed(
                    is_anywhere=bool(anywhere),
                    common=dict(common),
                    user=user,
                    gone=gone,
                    replaced=replaced,
                    is_edited=name in edits,
                    has_credentials=bool(_credentials(dict(anywhere))),
                    loss=loss,
                )
        return suspects

    def _follow(
        self, draft: Ledger, name: str, filed: Filed, needed: set[str], *, keeps_admin: bool
    ) -> bool:
        """Update a user's entries in `draft` from the files. Return whether they have changed."""
        known = users.users_in(draft).get(name, {})
        is_commanded = local_values.is_commanded(draft, USER + name)
        before = users.effective(known)
        if not (known or is_commanded):  # the files alone define this user
            if filed.is_anywhere:
                return False
            before = dict.fromkeys(filed.gone, YES)
        is_in_files = True
        if not filed.is_anywhere:
            is_vital = is_commanded and (needed or (not keeps_admin and self._is_admin(before)))
            is_created_again = is_commanded and EXISTS not in filed.gone
            after = before if is_vital or is_created_again else {}
        elif before:
            # New volumes alone undo no command's revocation.
            may_roll_back, is_in_files = filed.is_edited or not is_commanded, not is_commanded
            after = self._without(before, filed, known, needed, may_roll_back=may_roll_back)
        elif not known or known.get(EXISTS) == DROPPED:  # no command has deleted this user
            after = filed.user if _credentials(filed.common) else {}
        else:  # the files may have created it again
            after = {} if is_commanded else self.admitted(name, filed.user, known)
        if after != before:
            _suggest(draft, name, before)
            local = Local(local_values.user_text(after), local_values.user_text(before), WEAK)
            local_values.agree(draft, USER + name, local, is_in_files=is_in_files)
        return after != before

    @contextmanager
    def _drafts(self, names: Collection[str]) -> Iterator[dict[str, Ledger]]:
        """Yield a ledger without a clock for each of these users, and merge them back. O(ledger)"""
        found = local_values.entries_of(self._ledger, (USER + name for name in names))
        drafts = {name: Ledger(lambda: 0, found[USER + name]) for name in names}
        yield drafts
        self._ledger.merge({a: b for one in drafts.values() for a, b in one.entries.items()})

    def _without(
        self, user: Facets, filed: Filed, known: Facets, needed: set[str], *, may_roll_back: bool
    ) -> Facets:
        """Return `user` with the facets that are gone replaced by those common to all files.

        The `needed` passwords stay unless the files have another. So does the last password, if the
        files mean the user to have one.
        """
        result, common = dict(user), filed.common
        if dropped := filed.gone.intersection(_credentials(user)):
            rest = {x: text for x, text in user.items() if x not in dropped}
            added = {x: YES for x in _credentials(common) if not _is_revoked(known, x)}
            is_spare = bool(_credentials(rest)) or not filed.has_credentials
            if added.keys() - user.keys() or (is_spare and needed.isdisjoint(dropped)):
                result = rest | added
            elif (
                may_roll_back
                and dropped <= filed.replaced
                and _credentials(common).keys() - user.keys()
            ):
                result = rest | _credentials(common)
        for facet in filed.gone & user.keys() & common.keys() & {ENABLED, RULES}:
            if not self._allows_more(facet, common[facet], user[facet]):
                result[facet] = common[facet]
        if filed.loss and RULES in result:
            result[RULES] = self._grants.without(result[RULES], filed.loss)
        return result

    def _mark(self, name: str, known: Facets, anywhere: Pairs, common: Pairs) -> None:
        """Mark the facets that the whole group has. Undoing one member's edit revokes nothing."""
        for facet, value in anywhere:
            is_common = (facet, value) in common
            if known[facet] == value if facet in known else is_common and value == YES:
                self._put_mark(name, facet, IN_ALL * is_common)

    def _put_mark(self, name: str, facet: str, mark: str) -> None:
        stamp, _ = self._ledger.entries.get(users.key_of(name, facet), (WEAK, ""))
        self._ledger.keep_later(f"{FILED}{name} {facet}", Entry(stamp, mark))

    def marks(self) -> dict[str, dict[str, str]]:
        """Return the marks that have not lapsed, by user and facet. O(ledger)"""
        entries, marks = self._ledger.entries, dict[str, dict[str, str]]()
        for key, mark in entries.items():
            if key.startswith(FILED):
                name, _, facet = key.removeprefix(FILED).partition(" ")
                stamp, value = entries.get(users.key_of(name, facet), (WEAK, YES))
                if stamp <= mark.stamp and not value.startswith(REMOVED):
                    marks.setdefault(name, {})[facet] = mark.value
        return marks

    def _is_admin(self, user: Facets) -> bool:
        """Whether someone can log in as `user` and grant rights."""
        can_log_in = user.get(ENABLED) == "on" and bool(_credentials(user))
        return can_log_in and not self._allows_more(RULES, ADMIN_RULES, user[RULES])

    def _allows_more(self, facet: str, first: str, second: str) -> bool:
        """Whether one value of the facet ENABLED or RULES may allow what another does not."""
        if facet == ENABLED:
            return (first, second) == ("on", "off")
        return self._grants.allows_more(first, second)


def _suggest(ledger: Ledger, name: str, facets: Facets) -> None:
    for facet, value in facets.items():
        ledger.suggest(users.key_of(name, facet), value)


def _credentials(facets: Facets) -> Facets:
    return {facet: value for facet, value in facets.items() if is_credential(facet)}


def _is_revoked(known: Facets, credential: str) -> bool:
    if known.get(EXISTS, "").startswith(REMOVED):
        return credential in known
    return known.get(credential) == REMOVED


def _edited_out(edit: Local | None) -> set[str]:
    """Return the group's facets that an edit of a user has removed or changed."""
    if edit is None:
        return set()
    return {facet for facet, _ in json.loads(edit.shared).items() - json.loads(edit.value).items()}


def _withdrawn_key(name: str, facet: str, value: str) -> str:
    return f"{WITHDRAWN}{name} {facet} {fingerprint(value)}"
