"""Reconciles this server's ACL users and configuration with the ledger. No I/O.

The ledger is the replicated map of the users, settings and scripts that a sentinel group shares.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Final

from actors.ipc.messages import ChangeUsers
from protocol.settings.words import bytes_of, text_of
from router.acl.rules import RuleError, hashed
from router.acl.users import Acl, is_saved
from router.common.log import logger
from router.config import BY_NAME, Config, scopes
from router.control.group.membership.position import monitors_of
from router.control.group.shared_config import users
from router.control.group.shared_config.ledger import (
    EDIT,
    EXISTS,
    EXPENDABLE,
    FLUSH,
    LOGIN,
    LOGINS_MAX,
    REMOVED,
    SCRIPT,
    SETTING,
    USER,
    WEAK,
    Entries,
    Entry,
    Ledger,
    fingerprint,
)
from router.control.group.shared_config.record import Record, View
from router.control.lifecycle.runtime_state import as_text

SETTINGS: Final = scopes.SHARED.difference(scopes.LOGIN)
DEFAULTS: Final = {name: as_text(name, BY_NAME[name].default_value()) for name in SETTINGS}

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

    It also detects edits that an operator made to the config and ACL files while the server was
    down. They apply to this server at once, but reach the group only through `commit_edits`. So an
    edit that keeps this server from joining the group does not spread.

    The files also differ from the stored record if either was restored from an older copy. So an
    edit is dated to the record's last change, and loses to whatever the group has changed since.
    And a file that is just as some CONFIG REWRITE or ACL SAVE left it has no edits.
    """

    def __init__(
        self,
        config: Config,
        acl: Acl,
        stored: Record | None,  # what this server last saved, to compare with the files
        clock: Callable[[], float],
        *,
        is_rewritten: bool = False,  # CONFIG REWRITE produced the config file
        checksum: str = "",  # and left this in it
    ) -> None:
        self._config = config
        self._acl = acl
        self.ledger = Ledger(clock, stored.entries if stored else {})
        self.due = Due()
        self._files, self._checksum = self._file_view(), checksum
        self._edits = self._find_edits(stored, is_rewritten) if stored else set()
        self._original = stored.at_start if stored and is_rewritten else self._files
        self._note_original_users(stored.at_start if stored and acl.is_file_saved else self._files)
        as_of = stored.as_of if stored else WEAK
        self.record = stored if stored and self._edits else self._new_record(as_of, stored)
        self.record.acl_as_of = stored.acl_as_of if stored else None
        if self._edits:
            self.record.edited_at = self.record.edited_at or self.ledger.highest + 1
        self.revocations = 0  # how many changes on this server may have invalidated a login
        self._replaced_save = ""  # the fingerprint of a saved ACL file that may be overwritten now
        self._noted_users = acl.loaded  # ACL LOAD and ACL SAVE replace that object
        self._hinted: list[Login] = []
        self._definitions = acl.definitions()  # the ACL users as last recorded or applied
        self._adopted: Entries = {}
        self._view: dict[str, str] | None = None
        self._user_hashes: dict[tuple[str, ...], str] = {}  # by definition
        self._setting_hashes: dict[str, tuple[object, str]] = {}  # name -> (value, hash)
        self._stale_users: list[str] = []
        if not self._edits and self.accepts(self.login):
            self.ledger.suggest(*_login_entry(self.login))
        self._refresh()
        self.due.flush = False

    # The config and ACL files

    def _new_record(self, as_of: int, last: Record | None) -> Record:
        record = Record(monitors_of(self._config), {}, self._original, self._files, None, as_of)
        record.checksum, record.old_acl_files = self._checksum, last.old_acl_files if last else ()
        return record

    def _users_in_files(self) -> set[str]:
        return set(users.by_user([*self._files.items(), *self.record.at_start.items()]))

    def _file_view(self) -> View:
        return _view_of(self._config.loaded, self._acl.loaded)

    def _is_in_acl_file(self, key: str) -> bool:
        return key.startswith(USER) and bool(self._config["aclfile"])

    def _note_original_users(self, view: View) -> None:
        """Take the users in `view` as the ACL file's contents before any ACL SAVE."""
        rest = {key: x for key, x in self._original.items() if not self._is_in_acl_file(key)}
        self._original = rest | {key: x for key, x in view.items() if self._is_in_acl_file(key)}

    def _checksum_of(self, view: View) -> str:
        return fingerprint({key: x for key, x in view.items() if not self._is_in_acl_file(key)})

    def _acl_fingerprint(self, view: View) -> str:
        return fingerprint({key: x for key, x in view.items() if self._is_in_acl_file(key)})

    def _find_edits(self, stored: Record, is_rewritten: bool) -> set[str]:
        # With the checksum that the record knows, an earlier edit may have been reverted.
        is_untouched = stored.checksum != self._checksum == self._checksum_of(self._files)
        found, last = map(self._acl_fingerprint, (self._files, stored.current))
        is_old_acl = self._acl.is_file_saved and found != last and found in stored.old_acl_files
        if is_old_acl:
            logger.warning("The ACL file equals an earlier ACL SAVE, so the group's users apply")
            stored.note_old_acl_file(last)

        def is_edited(key: str) -> bool:
            is_acl = self._is_in_acl_file(key)
            if is_old_acl if is_acl else is_untouched:
                return False
            # Unless CONFIG REWRITE or ACL SAVE produced the file, a deployment tool may have
            # restored its original contents. That does not count as an edit.
            is_produced = self._acl.is_file_saved if is_acl else is_rewritten
            at_start = None if is_produced else stored.at_start
            views = stored.current, stored.writing, at_start
            return all(view is None or view.get(key) != self._files.get(key) for view in views)

        return set(filter(is_edited, self._files.keys() | stored.current.keys()))

    def _outdated_edits(self) -> set[str]:
        entries, date = self.ledger.entries, self.record.edited_at
        return {key for key in self._edits if key in entries and entries[key].stamp >= date}

    def _is_repeated(self, key: str, files: View) -> bool:
        """Whether another member had this edit first. Repeating it would undo later changes."""
        stamp, last = self.ledger.entries.get(EDIT + key, (WEAK, ""))
        as_of = self._acl_as_of if self._is_in_acl_file(key) else self.record.as_of
        return stamp > as_of and last == fingerprint(files.get(key))

    @property
    def _acl_as_of(self) -> int:
        return self.record.as_of if self.record.acl_as_of is None else self.record.acl_as_of

    def _write_edits(self, target: Ledger) -> list[str]:
        """Copy an operator's edits of the config and ACL files to `target`, the group's shared map.

        A password edit is ignored if it would restore a revoked password or make a user
        passwordless. Return the names of those users.
        """
        ledger, date = target.copy(), self.record.edited_at
        known, ignored, edits = users.users_in(ledger), [], []
        for key in sorted(self._edits - self._outdated_edits()):
            if not self._is_repeated(key, self._files):
                ledger.put(EDIT + key, fingerprint(self._files.get(key)))
                edits.append(key)
        old, new = (users.by_user(view.items()) for view in (self.record.current, self._files))
        for name, edited in users.by_user((key, "") for key in edits).items():
            shared, before, after = (one.get(name, {}) for one in (known, old, new))
            if not users.record_edit(ledger, name, shared, before, after, edited):
                ignored.append(name)
        for key in edits:
            name = key.removeprefix(SETTING)
            if name in SETTINGS and not (name == "requirepass" and "default" in ignored):
                ledger.put(key, self._files.get(key, DEFAULTS[name]))
            elif key.startswith(LOGIN) and key in self._files:
                ledger.put(key, self._files[key])
        target.merge(
            {
                key: one if key.startswith(EDIT) else Entry(min(one.stamp, date), one.value)
                for key, one in ledger.entries.items() - target.entries.items()
            }
        )
        return ignored

    @property
    def has_edits(self) -> bool:
        """Whether the config or ACL file has edits that can be shared with the sentinel group."""
        if not self._edits or self.accepts(self.login):
            return bool(self._edits)
        # The ACL rejects masterauth. Sharing edits to masteruser's account could then lock all
        # members out.
        prefix = users.key_of(_user_of(self.login), "")
        return not any(key.startswith(prefix) for key in self._edits)

    def commit_edits(self) -> None:
        """Share an operator's edits to this server's config and ACL files with the group.

        They are written to the ledger, the map that all servers of the group replicate.
        """
        if not self.has_edits:
            return
        outdated, entries = self._outdated_edits(), self.ledger.entries
        if lost := [key for key in outdated if entries[key].value != self._files.get(key)]:
            logger.warning(
                "Ignoring the config files' values of %s: the group has changed them since this "
                "server's data directory was last in use",
                labels(lost),
            )
        if fresh := self._edits - outdated:
            logger.info("Sharing the edits to the config files with the group: %s", labels(fresh))
        for name in self._write_edits(self.ledger):
            logger.warning(
                "Ignoring the edited passwords of ACL user %r: a file cannot restore a revoked "
                "password, or remove the last one. Use ACL SETUSER",
                name,
            )
        self._end_edits()

    def _end_edits(self) -> None:
        self._edits, self.record = set(), self._new_record(self.ledger.highest, self.record)
        self._refresh()

    def begin_writing(self) -> None:
        """Note in `self.record` what CONFIG REWRITE or ACL SAVE is about to write.

        The caller must save that record to disk first. Otherwise, after a crash, the file's new
        contents would look like an operator's edit.
        """
        self.commit_edits()
        if self._edits:  # edits that cannot be shared stay local to this member
            self._end_edits()
        self.record.writing = self._running_view()
        self._replaced_save = self._acl_fingerprint(self._files) if self._acl.is_file_saved else ""

    def _running_view(self) -> View:
        values = {name: self._config.requested(name) for name in scopes.SHARED}
        return _view_of(values, self._acl.definitions())

    def sign_rewrite(self) -> str:
        """Return the checksum for a config file that has the values now in effect."""
        self._checksum = self.record.checksum = self._checksum_of(self._running_view())
        return self._checksum

    def note_load(self) -> None:
        """After ACL LOAD, record the file's edits, which other members' files may also have."""
        new = self._file_view()
        for key in sorted(new.keys() | self._files.keys()):
            if new.get(key) != self._files.get(key) and not self._is_repeated(key, new):
                self.ledger.put(EDIT + key, fingerprint(new.get(key)))
        self.note_files()

    def note_files(self) -> None:
        """Record the current contents of the config and ACL files, to detect later edits.

        Call this after CONFIG REWRITE or ACL SAVE, even if the command failed.
        """
        self._files = self.record.current = self._file_view()
        if self._replaced_save not in ("", self._acl_fingerprint(self._files)):
            self.record.note_old_acl_file(self._replaced_save)
        self._replaced_save = ""
        # Only one file was read or written. The other may have edits that are still unseen.
        if self._config["aclfile"] and self._acl.loaded is not self._noted_users:
            self.record.acl_as_of = self.ledger.highest
        else:
            self.record.acl_as_of, self.record.as_of = self._acl_as_of, self.ledger.highest
        self.record.writing, self._noted_users, self._view = None, self._acl.loaded, None
        if not self._acl.is_file_saved:
            self._note_original_users(self._files)
            self.record.at_start = self._original

    def undone_by(self, content: bytes) -> list[str]:
        """Return the users that the group has changed, and that ACL LOAD would change back.

        `content` is the ACL file's text. What the operator has edited in it does not count.
        """
        if not (definitions := self._acl.definitions_in(content)):
            return []
        new, running = (_view_of(self._config.loaded, x) for x in (definitions, self._definitions))
        earlier = [self._files] if is_saved(content) else [self._files, self._original]
        old_users, new_users = (users.by_user(view.items()) for view in (self._files, new))
        is_old = is_saved(content) and self._acl_fingerprint(new) in self.record.old_acl_files
        undone = {
            key.split(" ")[1]
            for key in self.ledger.entries
            if key.startswith(USER) and new.get(key) != running.get(key)
            if is_old
            or self._is_repeated(key, new)
            or any(view.get(key) == new.get(key) for view in earlier)
        }
        deleted = {
            name
            for name in old_users.keys() - new_users.keys()
            if users.key_of(name, EXISTS) in earlier[-1]
        }
        return sorted(undone - deleted)

    def revoked_in(self, definitions: Mapping[bytes, Sequence[str]]) -> list[str]:
        """Return the users to whom `definitions` gives a password that the sentinel group revoked.

        `definitions` maps each username to its ACL rules.
        """
        known = users.users_in(self.ledger)
        return [
            name
            for name, definition in sorted((text_of(a), b) for a, b in definitions.items())
            if users.has_revoked(known.get(name, {}), definition)
        ]

    def encode(self) -> str:
        return self.record.encode(self.ledger.encode().decode())

    # Changes made on this member

    def record_users(self, names: Iterable[bytes]) -> None:
        """Record a command's changes to the ACL users `names`, to share with the sentinel group.

        Call this right after the command. Deleted users are recorded even if `names` omits them.
        """
        self.commit_edits()
        acl, in_files = self._acl, self._users_in_files()
        changed = sorted({*names, *(self._definitions.keys() - acl.users.keys())})
        prefix = users.key_of(text_of(changed[0]), "") if len(changed) == 1 else USER
        entries = self.ledger.entries.items()
        known = users.by_user((key, one.value) for key, one in entries if key.startswith(prefix))
        for raw in changed:
            name, before = text_of(raw), users.facets_of(self._definitions.pop(raw, None))
            if raw in acl.users:
                self._definitions[raw] = acl.users[raw].definition()
            after = self.facets(raw)
            self.revocations += users.loses_access(before, after)
            self._edits = {key for key in self._edits if not key.startswith(users.key_of(name, ""))}
            users.record_change(
                self.ledger, name, known.get(name, {}), before, after, is_in_file=name in in_files
            )
        self._refresh(is_in_effect=True)

    def record_settings(self, names: Iterable[str]) -> None:
        self.commit_edits()
        for name in sorted(SETTINGS.intersection(names)):
            self.ledger.put(SETTING + name, self.setting(name))
            self.due.settings.pop(name, None)
            self._edits.discard(SETTING + name)
        self._refresh(is_in_effect=True)

    def record_login(self) -> None:
        """Share this server's masteruser and masterauth with the other servers of the group.

        Do nothing if this server's own ACL rejects those credentials, because sharing them would
        lock the other servers out.
        """
        if self.accepts(self.login):
            self.commit_edits()
            self.ledger.put(*_login_entry(self.login))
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
            self._refresh()

    def _refresh(self, *, is_in_effect: bool = False) -> None:
        self.ledger.trim()
        shown, due, self._view = self.ledger, self.due, None
        if self._edits:
            self._write_edits(shown := shown.copy())
        adopted, self._adopted = self._adopted, dict(shown.entries)
        if is_in_effect:
            return
        for key, entry in shown.entries.items():
            if adopted.get(key) == entry:
                continue
            due.login |= key.startswith((USER, LOGIN))
            due.flush |= key == FLUSH
            if key.startswith(USER):
                due.users.add(key.split(" ")[1])
            elif key.startswith(SCRIPT):
                due.scripts[key] = entry.value
            elif key.startswith(SETTING) and key.removeprefix(SETTING) in SETTINGS:
                due.settings[key.removeprefix(SETTING)] = entry.value

    @property
    def scripts(self) -> dict[str, str]:
        return {key: entry.value for key, entry in self.ledger.newest_first(SCRIPT)}

    def adopt_users(self) -> ChangeUsers | None:
        """Update the router's ACL users with the changes received from the sentinel group.

        Return the update to send to this server's other processes, or None if no user changed.
        """
        due, messages = self.due, []
        if due.users:
            known = users.by_user((key, entry.value) for key, entry in self._adopted.items())
            changes = (self._adopt_user(name, known[name]) for name in due.users if name in known)
            messages = list(filter(None, changes))
            due.users, self._view = set(), None
        if due.login:
            due.login = False
            shared = (one for one, stamp in _logins_in(self._adopted) if stamp != WEAK)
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
            except (RuleError, ValueError):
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
            newest = self._adopted.get(SETTING + name)
            if newest is not None and newest.value != text:  # changed again while being applied
                self.due.settings[name] = newest.value
            elif self.due.settings.get(name) == text:
                del self.due.settings[name]

    def setting(self, name: str) -> str:
        return as_text(name, self._config.requested(name))

    def facets(self, user: bytes) -> users.Facets:
        return users.facets_of(self._definitions.get(user))

    # Logging in to other members

    @property
    def login(self) -> Login:
        return self._config["masteruser"], self._config["masterauth"]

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
        former = (one for one, _ in _logins_in(self._adopted))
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

        The keys have the form "user NAME" or "set DIRECTIVE".
        """
        if self._view is None:
            old, definitions = self._user_hashes, self._definitions
            self._user_hashes = hashes = {
                one: old.get(one) or fingerprint(users.facets_of(one))
                for one in map(tuple, definitions.values())
            }
            self._view = {USER + text_of(name): hashes[tuple(x)] for name, x in definitions.items()}
            self._stale_users = self.revoked_in(self._acl.loaded)
        names = SETTINGS | scopes.COMPARED
        return self._view | {SETTING + name: self._setting_hash(name) for name in names}

    def _setting_hash(self, name: str) -> str:
        value, known = self._config.requested(name), self._setting_hashes.get(name)
        if known is None or known[0] != value:
            known = self._setting_hashes[name] = deepcopy(value), fingerprint(self.setting(name))
        return known[1]

    @property
    def stale_users(self) -> list[str]:
        """The users for whom this server's config or ACL file still lists a revoked password."""
        if self._view is None:
            self.view()
        return self._stale_users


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


def _login_entry(login: Login) -> tuple[str, str]:
    return LOGIN + fingerprint(login), json.dumps(login)


def _view_of(values: Mapping[str, Any], definitions: Mapping[bytes, Sequence[str]]) -> View:
    texts = {name: as_text(name, values[name]) for name in SETTINGS}
    view = {SETTING + name: text for name, text in texts.items() if text != DEFAULTS[name]}
    view.update([_login_entry((values["masteruser"], values["masterauth"]))])
    for name, definition in definitions.items():
        for facet, value in users.facets_of(definition).items():
            view[users.key_of(text_of(name), facet)] = value
    return view
