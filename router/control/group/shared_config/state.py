"""Reconciles this server's ACL users and configuration with the ledger. No I/O.

The ledger is the replicated map of the users, settings and scripts that a sentinel group shares.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from actors.ipc.messages import ChangeUsers
from protocol.settings.words import bytes_of, text_of
from router.acl.rules import RuleError, hashed
from router.acl.users import Acl
from router.common.log import logger
from router.config import BY_NAME, Config, scopes
from router.control.group.membership.position import monitors_of
from router.control.group.shared_config import local_values, users
from router.control.group.shared_config.ledger import (
    ACL_LOAD,
    EXPENDABLE,
    FLUSH,
    LOGIN,
    LOGINS_MAX,
    REMOVED,
    SCRIPT,
    SETTING,
    USER,
    WEAK,
    WITHDRAWN,
    Entries,
    Entry,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.local_values import SETTINGS, login_entry, view_of
from router.control.group.shared_config.record import Record, View
from router.control.group.shared_config.revocations import Revocations
from router.control.lifecycle.runtime_state import as_text

if TYPE_CHECKING:
    from protocol.settings.typed import DirectiveName

Login = tuple[str, str]
"""A (masteruser, masterauth) pair, with which members log in to each other."""


@dataclass(slots=True)
class Due:
    """Changes to a sentinel group's shared state that this server has not applied yet.

    The shared state consists of ACL users, settings and scripts.
    """

    users: set[str] = field(default_factory=set)
    settings: dict[str, str] = field(default_factory=dict)
    scripts: dict[str, str] = field(default_factory=dict)
    flush: bool = False
    login: bool = False


class SharedState:
    """Reconciles this server's ACL users and settings with those that its sentinel group shares.

    What an operator edits in the config and ACL files stays on this server (local_values.py).
    """

    def __init__(
        self,
        config: Config,
        acl: Acl,
        stored: Record | None,  # what this server last saved, to compare with the files
        clock: Callable[[], float],
    ) -> None:
        self._config = config
        self._acl = acl
        self.ledger = Ledger(clock, stored.entries if stored else {})
        self.due = Due()
        self._revoked = Revocations(self.ledger, acl.rules)
        files = view_of(config.loaded, acl.loaded)
        self.local = local_values.after_reading(files, stored, self.ledger) if stored else {}
        self.record = Record(monitors_of(config), {}, files, None, self.local)
        self._note_file_users()
        self._keep_former_masteruser()
        self._compared: object = None  # what `compare_files` has last seen
        self.revocations = 0  # how many changes on this server may have invalidated a login
        self._hinted: list[Login] = []
        self._definitions = acl.definitions()  # the ACL users as last recorded or applied
        self._adopted: Entries = {}  # the entries in force
        self._retired = local_values.retired(self.ledger)
        self._view: dict[str, str] | None = None
        self._user_hashes: dict[tuple[str, ...], str] = {}  # by definition
        self._setting_hashes: dict[str, tuple[object, str]] = {}  # name -> (value, hash)
        self._stale_users: list[str] = []
        self._unfiled: tuple[object, list[str]] = None, []  # (what was compared, the result)
        if LOGIN not in self.local and self.accepts(self.login):
            self.ledger.suggest(*login_entry(self.login))
        self._refresh()
        self.due.flush = False
        for subject, one in self.local.items():
            self._note_due(subject, one.value)
        self._review_users(self._retired)

    # The config and ACL files

    def _keep_former_masteruser(self) -> None:
        """If the files replace the masteruser with a revoked one, keep it for the other members."""
        subject = USER + _user_of(self.login)
        in_file = self._in_files([subject])
        if json.loads(in_file[subject]) and not json.loads(self._admitted(in_file)[subject]):
            former = {USER + _user_of(one) for one, _ in _logins_in(self.ledger.entries)}
            for subject in former.intersection(self.local):
                if not json.loads((one := self.local[subject]).value):
                    self.local[subject] = one._replace(value=one.shared)

    def _note_file_users(self) -> None:
        files = self.record.current
        self.file_users = {key: text for key, text in files.items() if key.startswith(USER)}
        self.file_users_hash = fingerprint(self.file_users)

    def compare_files(self, others: Sequence[View]) -> bool:
        """Follow what all members' files have changed. Return whether the ledger has changed.

        `others` has each other member's `file_users`, taken while its ledger was equal to this one.
        """
        files, digest = [self.file_users, *others], self.ledger.digest
        if self._compared == (digest, files):
            return False
        self._compared = digest, files
        logins = self.login, *self._commanded_logins()[:1]
        needed = {(_user_of(one), f"#{hashed(bytes_of(one[1])).decode()}") for one in logins}
        # A file without this member's own login is broken, so its edits stay on this member.
        edits = self.local if self.accepts(self.login) else {}
        present = ((text_of(name), self.facets(name)) for name in self._definitions)
        names = self._revoked.compare_files(files, edits, needed, present)
        if subjects := [USER + name for name in names]:
            logger.warning("All members' files have changed %s", labels(subjects))
            self._review_users(subjects)
            self._refresh()
        return self.ledger.digest != digest

    def _review_users(self, keys: Iterable[str]) -> None:
        """Recheck the users that these keys or subjects name, even if they follow the files."""
        if names := {key.split(" ")[1] for key in keys if key.startswith((USER, WITHDRAWN))}:
            self.due.users |= names
            self.due.login = True

    def _admitted(self, texts: Mapping[str, str]) -> dict[str, str]:
        """Return the files' values of these subjects, without the grants that are revoked."""
        names = [one.removeprefix(USER) for one in texts if one.startswith(USER)]
        known, admitted = users.users_in(self.ledger) if names else {}, dict(texts)
        for name in known.keys() & names:
            facets = self._revoked.admitted(name, json.loads(texts[USER + name]), known[name])
            admitted[USER + name] = local_values.user_text(facets)
        return admitted

    def _users_in_files(self) -> set[str]:
        return set(users.by_user(self.record.current.items()))

    def _in_files(self, subjects: Collection[str]) -> dict[str, str]:
        files = local_values.by_subject(self.record.current.items()) if subjects else {}
        return {x: text for x in subjects if (text := local_values.value_in(files, x)) is not None}

    def matching_files(self, subjects: Collection[str]) -> list[str]:
        """Return those `subjects` whose value in effect is the one in this member's files."""
        return [x for x, text in self._in_files(subjects).items() if text == self._in_effect(x)]

    @property
    def overrides(self) -> list[str]:
        """The subjects in which an edit makes this member differ from the group."""
        return [subject for subject, one in self.local.items() if one.value != one.shared]

    def retire_agreed(self, others: Sequence[tuple[Mapping[str, str], Collection[str]]]) -> bool:
        """End the local values that all members have. Return whether there were any.

        `others` has each other member's `view` and `matching_files`, taken while its ledger was
        equal to this one.
        """
        own, filed = self.view(), set(self.local).intersection(*(names for _, names in others))
        filed = set(self.matching_files(filed))
        agreed = [
            subject
            for subject in filed.union(self.overrides)
            if all(view.get(subject) == own.get(subject) for view, _ in others)
            if self._in_effect(subject) == self.local[subject].value
        ]
        for one in agreed:
            local_values.agree(self.ledger, one, self.local.pop(one), is_in_files=one in filed)
        if agreed:
            logger.info("All members have the same edit of %s", labels(agreed))
            self._refresh()
        return bool(agreed)

    def _in_effect(self, subject: str) -> str | None:
        name = subject.partition(" ")[2]
        if subject.startswith(USER):
            return local_values.user_text(self.facets(bytes_of(name)))
        if subject == LOGIN:
            return json.dumps(self.login)
        return self.setting(name) if name in SETTINGS else None

    def shared_rules(self, user: bytes) -> list[bytes]:
        """Return the ACL rules that turn a locally edited user back into the group's.

        A command applies them before its own, so that it does not spread this member's file. There
        are none for a user that the group has never had, which the command shares as it is.
        """
        if (one := self.local.get(USER + text_of(user))) is None:
            return []
        definition = users.definition_of(json.loads(one.shared))
        if definition is None and not self.has_record_of(user):
            return []
        return [b"reset", *map(bytes_of, definition or ())]

    def has_record_of(self, user: bytes) -> bool:
        return text_of(user) in self._commanded_users()

    def _commanded_users(self) -> dict[str, users.Facets]:
        return users.by_user((key, entry.value) for key, entry in self._adopted.items())

    def begin_writing(self) -> None:
        """Note in `self.record` what CONFIG REWRITE or ACL SAVE is about to write.

        The caller must save that record to disk first. Otherwise, after a crash, the file's new
        contents would look like an operator's edit.
        """
        values = self._config.requested_values(scopes.SHARED)
        self.record.writing = view_of(values, self._acl.definitions())

    def note_files(self) -> None:
        """Record the current contents of the config and ACL files, to detect later edits.

        Call this after CONFIG REWRITE or ACL SAVE, even if the command failed.
        """
        self.note_reading()
        self.record.writing = None

    def note_reading(self) -> None:
        """Like `note_files`, but a CONFIG REWRITE or ACL SAVE may be in flight."""
        self.record.current, self._view = view_of(self._config.loaded, self._acl.loaded), None
        self._note_file_users()

    def record_load(self) -> None:
        """After ACL LOAD, make this server's users the only ones on every member."""
        local = (
            one.removeprefix(USER) for one in (*self.local, *self._retired) if one.startswith(USER)
        )
        self.record_users([*self._acl.users, *map(bytes_of, local)])
        self.note_files()
        self._revoked.note_load(self.file_users)
        self.ledger.put(ACL_LOAD, "")
        self._refresh(is_in_effect=True)

    def encode(self) -> str:
        return self.record.encode(self.ledger.encode().decode())

    # Changes made on this member

    def record_users(self, names: Iterable[bytes]) -> None:
        """Record a command's changes to the ACL users `names`, to share with the sentinel group.

        Call this right after the command. Deleted users are recorded even if `names` omits them.
        """
        acl, in_files = self._acl, self._users_in_files()
        changed = sorted({*names, *(self._definitions.keys() - acl.users.keys())})
        prefix = users.key_of(text_of(changed[0]), "") if len(changed) == 1 else USER
        entries = self.ledger.entries.items()
        known = users.by_user((key, one.value) for key, one in entries if key.startswith(prefix))
        marks = self._revoked.marks()
        for raw in changed:
            name, before = text_of(raw), users.facets_of(self._definitions.pop(raw, None))
            if raw in acl.users:
                self._definitions[raw] = acl.users[raw].definition()
            after = self.facets(raw)
            self.revocations += users.loses_access(before, after)
            if local := self.local.get(USER + name):
                before = json.loads(local.shared)
            self._revoked.note_command(name, before, after, self.file_users, marks.get(name, ()))
            if USER + name in self._retired:
                known[name] = local_values.rebase_user(self.ledger, name, before)
            # A restart could bring back a user that a file defines, so that deletion is kept.
            tombstone = REMOVED if name in in_files else EXPENDABLE
            users.record_change(self.ledger, name, known.get(name, {}), before, after, tombstone)
        self._refresh(is_in_effect=True)

    def record_settings(self, names: Iterable[str]) -> None:
        for name in sorted(SETTINGS.intersection(names)):
            self.ledger.put(SETTING + name, self.setting(name))
            self.due.settings.pop(name, None)
        self._refresh(is_in_effect=True)

    def record_login(self) -> None:
        """Share this server's masteruser and masterauth with the other servers of the group.

        Do nothing if this server's own ACL rejects those credentials, because sharing them would
        lock the other servers out.
        """
        if self.accepts(self.login):
            self.ledger.put(*login_entry(self.login))
            self._refresh(is_in_effect=True)

    def record_script(self, digest: str, text: str) -> None:
        self.ledger.put(SCRIPT + digest, text)
        self._refresh()

    def record_flush(self) -> None:
        self.ledger.put(FLUSH, "")
        self._refresh()

    # Changes made on other members

    def merge(self, entries: Entries) -> None:
        if entries:
            in_files, entries = self._users_in_files(), dict(entries)
            for key, (stamp, value) in entries.items():
                if value == EXPENDABLE and key.startswith(USER) and key.split(" ")[1] in in_files:
                    entries[key] = Entry(stamp + 1, REMOVED)
            self.ledger.merge(entries)
            self._review_users(entries)
            self._refresh()

    def _refresh(self, *, is_in_effect: bool = False) -> None:
        self.ledger.trim()
        retired, self._retired = self._retired, local_values.retired(self.ledger)
        ended = local_values.superseded(self.local, self.ledger)
        if replaced := set(ended).intersection(self.overrides) - self._retired:
            logger.warning("The group's newer values replace the files' for %s", labels(replaced))
        for subject in ended:
            del self.local[subject]
        adopted, self._adopted, self._view = self._adopted, local_values.in_force(self.ledger), None
        values = self._admitted({subject: one.value for subject, one in self.local.items()})
        shared = self._admitted({subject: one.shared for subject, one in self.local.items()})
        for subject, one in self.local.items():
            self.local[subject] = one._replace(value=values[subject], shared=shared[subject])
        if is_in_effect:
            return
        for subject, value in self._in_files(self._retired - retired.difference(ended)).items():
            self._note_due(subject, value)
        for key, entry in self._adopted.items():
            if adopted.get(key) != entry:
                self._note_due(key, entry.value)

    def _note_due(self, key: str, value: str) -> None:
        due = self.due
        due.login |= key.startswith((USER, LOGIN))
        due.flush |= key == FLUSH
        if key == ACL_LOAD:
            due.users.update(map(text_of, self._definitions))
        elif key.startswith(USER):
            due.users.add(key.split(" ")[1])
        elif key.startswith(SCRIPT):
            due.scripts[key] = value
        elif key.startswith(SETTING) and key.removeprefix(SETTING) in SETTINGS:
            local = self.local.get(key)
            due.settings[key.removeprefix(SETTING)] = local.value if local else value

    @property
    def scripts(self) -> dict[str, str]:
        return {key: entry.value for key, entry in self.ledger.newest_first(SCRIPT)}

    def adopt_users(self) -> ChangeUsers | None:
        """Update the router's ACL users with the changes received from the sentinel group.

        Return the update to send to this server's other processes, or None if no user changed.
        """
        due, messages = self.due, []
        if due.users:
            known = self._commanded_users()
            retired = self._retired.intersection(USER + name for name in due.users)
            files = self._admitted(self._in_files(retired))
            for name in due.users:
                if local := self.local.get(USER + name):
                    known[name] = json.loads(local.value)
                elif USER + name in files:
                    known[name] = json.loads(files[USER + name])
                elif ACL_LOAD in self._adopted:
                    known.setdefault(name, {})
            changes = (self._adopt_user(name, known[name]) for name in due.users if name in known)
            messages = list(filter(None, changes))
            due.users, self._view = set(), None
        if due.login:
            due.login = False
            shared = self._commanded_logins()
            if LOGIN in self._retired:
                shared = [tuple(json.loads(self._in_files([LOGIN])[LOGIN]))]
            if local := self.local.get(LOGIN):
                shared.insert(0, tuple(json.loads(local.value)))
            shared += self.logins()  # the files' login may be revoked, or the only one that is not
            if login := next(filter(self.accepts, shared), None):
                due.settings |= zip(scopes.LOGIN, login, strict=True)
        if not messages:
            return None
        changed = [user for one in messages for user in one["changed"]]
        removed = [number for one in messages for number in one["removed"]]
        return {"op": "users", "changed": changed, "removed": removed}

    def _adopt_user(self, name: str, facets: users.Facets) -> ChangeUsers | None:
        acl, raw = self._acl, bytes_of(name)
        present = self.facets(raw)
        if users.live(facets) == present:
            return None
        # If this release rejects the new permissions, retry with the current ones, so that revoked
        # passwords are still removed.
        for one in facets, {**facets, users.RULES: present.get(users.RULES, "[]")}:
            try:
                if (definition := users.definition_of(one)) is not None:
                    message = acl.set_user(raw, [b"reset", *map(bytes_of, definition)])
                    self._definitions[raw] = acl.users[raw].definition()
                    return message
            except RuleError, ValueError:
                logger.warning("Cannot apply the group's rules for ACL user %r", name)
            else:
                if name != "default" and raw in self._definitions:
                    del self._definitions[raw]
                    return acl.delete([raw])
                break
        return None

    def due_settings(self) -> dict[str, str]:
        """Return the sentinel group's shared settings that this server has yet to apply.

        The result maps directive names to values. A setting stays pending until `note_applied` is
        called for it.
        """
        due = self.due
        due.settings = {name: x for name, x in due.settings.items() if x != self.setting(name)}
        return dict(due.settings)

    def note_applied(self, applied: Mapping[str, str]) -> None:
        for name, text in applied.items():
            newest = self.local.get(SETTING + name) or self._adopted.get(SETTING + name)
            if newest is not None and newest.value != text:  # changed again while being applied
                self.due.settings[name] = newest.value
            elif self.due.settings.get(name) == text:
                del self.due.settings[name]

    def setting(self, name: str) -> str:
        return as_text(name, self._config.requested(BY_NAME[name].name))

    def facets(self, user: bytes) -> users.Facets:
        return users.facets_of(self._definitions.get(user))

    # Logging in to other members

    @property
    def login(self) -> Login:
        return self._config["masteruser"], self._config["masterauth"]

    def _commanded_logins(self) -> list[Login]:
        return [one for one, stamp in _logins_in(self._adopted) if stamp != WEAK]

    def accepts(self, login: Login) -> bool:
        name, password = login
        user = self._acl.users.get(bytes_of(_user_of(login)))
        if user is None or not user.enabled:
            return False
        if user.nopass:
            return bool(name) or not password
        return bool(password) and hashed(bytes_of(password)) in user.passwords

    def logins(self) -> list[Login]:
        """Return the (masteruser, masterauth) pairs to try on the sentinel group's servers.

        The current pair comes first. Former pairs are included, because a server that has missed a
        password rotation accepts only those.
        """
        loaded = self._config.loaded
        in_file = loaded["masteruser"], loaded["masterauth"]
        former = (one for one, _ in _logins_in(self.ledger.entries))
        return list(dict.fromkeys([self.login, *self._hinted, *former, in_file]))

    def hint_logins(self, entries: Entries) -> None:
        """Remember the (masteruser, masterauth) pairs in `entries`, to try on the other servers.

        `entries` is shared config from a sender that is not trusted yet, so the rest of it is
        ignored. Each call replaces the previous pairs.
        """
        self._hinted = [one for one, _ in _logins_in(entries)[:LOGINS_MAX]]

    # Detecting differences between members

    def view(self) -> dict[str, str]:
        """Return a checksum of each current ACL user and setting, to compare with other servers.

        The keys are subjects (see local_values.py).
        """
        if self._view is None:
            old, definitions = self._user_hashes, self._definitions
            self._user_hashes = hashes = {
                one: old.get(one) or fingerprint(users.facets_of(one))
                for one in map(tuple, definitions.values())
            }
            self._view = {USER + text_of(name): hashes[tuple(x)] for name, x in definitions.items()}
            known, files = users.users_in(self.ledger), users.by_user(self.file_users.items())
            self._stale_users = [
                name
                for name in sorted(known.keys() & files.keys())
                if self._revoked.admitted(name, files[name], known[name]) != files[name]
            ]
        names = SETTINGS | scopes.COMPARED
        settings = {SETTING + name: self._setting_hash(name) for name in names}
        return self._view | settings | {LOGIN: fingerprint(self.login)}

    def _setting_hash(self, name: DirectiveName) -> str:
        value, known = self._config.requested(name), self._setting_hashes.get(name)
        if known is None or known[0] != value:
            known = self._setting_hashes[name] = deepcopy(value), fingerprint(self.setting(name))
        return known[1]

    @property
    def stale_users(self) -> list[str]:
        """The users for whom this server's config or ACL file still has a revoked grant."""
        if self._view is None:
            self.view()
        return self._stale_users

    def unfiled_users(self, others: Sequence[View]) -> list[str]:
        """Return the users that no member's file defines as they are in effect on this server.

        `others` has each other member's `file_users`.
        """
        files = [self.file_users, *others]
        if self._unfiled[0] != (compared := (dict(self._definitions), files)):
            present = {text_of(name): self.facets(name) for name in self._definitions}
            self._unfiled = compared, self._revoked.unlike_files(files, present)
        return self._unfiled[1]


def labels(keys: Iterable[str], count_max: int = 10) -> str:
    """Format the keys of shared settings and users as a list of names, for a message.

    For example, ["set maxmemory", "user bob rules"] gives "maxmemory, user 'bob'". Names beyond
    `count_max` are only counted.
    """

    def label(key: str) -> str:
        if key.startswith(USER):
            return f"user {key.split(' ')[1][:64]!a}"
        return "masterauth" if key.startswith(LOGIN) else ascii(key.removeprefix(SETTING))[1:-1]

    names = sorted(set(map(label, keys)))
    rest = f" and {len(names) - count_max} more" * (len(names) > count_max)
    return ", ".join(names[:count_max]) + rest


def _user_of(login: Login) -> str:
    return login[0] if all(login) else "default"


def _logins_in(entries: Entries) -> list[tuple[Login, int]]:
    """Return the replication credentials found in `entries`, newest first.

    `entries` come from the ledger, the map that a sentinel group's servers share. Each result is
    ((masteruser, masterauth), timestamp).
    """
    found = []
    for key, (stamp, value) in entries.items():
        if key.startswith(LOGIN):
            with contextlib.suppress(RecursionError, TypeError, ValueError):
                name, password = json.loads(value)
                found.append(((str(name), str(password)), stamp))
    return sorted(found, key=lambda one: (one[1], one[0]), reverse=True)
