"""Holds the current configuration, loads it, and implements CONFIG GET, SET and REWRITE."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Collection, Iterable, KeysView, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, cast

from protocol.errors import LOADING
from protocol.modules import MODULES
from protocol.patterns import glob_match
from protocol.settings.cluster_mode import is_cluster_node
from protocol.settings.words import bytes_of, split_words, text_of
from protocol.version import REPORTED
from router.config.cache_databases import DIRECTIVE as CACHES
from router.config.cache_databases import cache_conflict
from router.config.directives import (
    BY_NAME,
    DIRECTIVES,
    FORGOTTEN,
    LINES_ONLY,
    NOT_ACTED_ON,
    OWN,
    Directive,
    Mark,
    lookup,
)
from router.config.endpoints import availability_conflict
from router.config.key_groups import IN_CLUSTER_MODE, configured_groups
from router.config.kinds import Directory, Rewritten, ValueRefused
from router.config.module_options import MODULE_DIRECTIVES_WITHOUT_EFFECT, directives_in
from router.config.newer import ALIASES, ALIASES_74, KINDS_74, SUBSTITUTES, WITHOUT_EFFECT
from router.config.reader import ConfigError, read_lines, source_text, suggestion
from router.config.rewriter import (
    REGENERATED,
    has_include,
    overriding_includes,
    present_text,
    refused,
    replace_file,
    rewritten,
    unloadable,
)

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

WRONG_NUMBER = "wrong number of arguments"
NO_SYNC_IN_CLUSTER = "min-sync-replicas is not allowed in cluster mode"
NEEDS_READ_ONLY = "min-sync-replicas requires replica-read-only yes"
BUS_PROTECTION: Final = "cluster-bus-port-protected-mode"
BUS_NEEDS_TLS = f"{BUS_PROTECTION} requires tls-cluster yes, which authenticates the cluster bus"
LINK_DIRECTIVES: Final[frozenset[DirectiveName]] = frozenset(
    {"replicaof", "masteruser", "masterauth", "tls-replication"}
)


class SetError(Exception):
    """CONFIG SET failed. `args[0]` is the error reply without the leading dash."""


def _no_values() -> ConfigValues:
    return {}


def names_in(values: ConfigValues) -> KeysView[DirectiveName]:
    """Return the keys of `values`, typed as the names of directives."""
    return cast("KeysView[DirectiveName]", values.keys())


@dataclass(slots=True)
class Config:
    """Holds the values of all directives.

    They are loaded from the config file and the command line at startup. CONFIG SET is atomic,
    because `prepare` validates all new values before `commit` stores any.
    """

    file: str = ""  # absolute path of the configuration file, or ""
    values: ConfigValues = field(default_factory=_no_values)
    accepted: list[str] = field(default_factory=list)  # directives that are set, but ignored
    remarks: list[str] = field(default_factory=list)  # messages to log at startup
    # The arguments of each `user` and `rename-command` line, as those set no value.
    lines: dict[str, list[list[str]]] = field(default_factory=dict)
    derived: ConfigValues = field(default_factory=_no_values)  # the values that `derive` hid
    given: set[DirectiveName] = field(
        default_factory=set
    )  # directives that were loaded, or set later
    files: list[str] = field(default_factory=list)  # every file read, includes too
    options: set[DirectiveName] = field(default_factory=set)  # directives set on the command line
    module_options: set[str] = field(default_factory=set)  # directives set by `loadmodule` args
    changed: set[DirectiveName] = field(default_factory=set)  # directives set at run time
    loaded: ConfigValues = field(default_factory=_no_values)  # as last loaded or rewritten
    opens_log: bool = True  # whether `load` validates `logfile` by opening or creating it
    start_directory: str = ""  # the working directory before any `dir` line
    has_relative_dir: bool = False  # in the last `dir` line
    overrides: str = ""  # the lines from standard input and the command line
    is_regenerated: bool = False  # the file has the line REGENERATED
    has_temporary_link: bool = False  # during MIGRATE-FROM: CONFIG REWRITE skips LINK_DIRECTIVES

    def __post_init__(self) -> None:
        for directive in DIRECTIVES:
            if directive.name not in self.values:
                self.values[directive.name] = directive.default_value()

    def __getitem__(self, name: DirectiveName) -> Any:
        """Return the value in effect. scripts/mypy_settings.py gives mypy its exact type."""
        return self.values[name]

    def snapshot(self) -> ConfigValues:
        """Return a copy of all values, for a new child process."""
        return self.values.copy()

    def derive(self, name: DirectiveName, value: Any) -> None:
        """Override the value in effect for the directive `name`.

        CONFIG REWRITE still writes the value that was configured.
        """
        self.derived.setdefault(name, self[name])
        self.values[name] = value

    def subset(self, names: Iterable[DirectiveName]) -> ConfigValues:
        """Return the values in effect of these directives."""
        return cast("ConfigValues", {name: self.values[name] for name in names})

    def requested_values(self, names: Iterable[DirectiveName]) -> ConfigValues:
        """Return the values of these directives as configured."""
        return cast("ConfigValues", {name: self.requested(name) for name in names})

    def requested(self, name: DirectiveName) -> Any:
        """Return a directive's value as configured, even if the server has overridden it.

        For example, this returns "auto" rather than the value that `derive` put in its place.
        """
        return self.derived.get(name, self.values[name])

    # Startup

    def load(self, text: str, options: str = "") -> None:
        """Load a config file's text, then the command line's `options`. Raises ConfigError.

        `dir` takes effect immediately, so later relative paths are resolved against it.
        """
        read_lines(text, self._load_words, self._check_all, self.files, options)
        if self["min-sync-replicas"] and not self["replica-read-only"]:
            self.remarks.append(f"replica-read-only no is refused: {NEEDS_READ_ONLY}")
            self.values["replica-read-only"] = True
        self.loaded, self.is_regenerated = self.snapshot(), REGENERATED in text

    def try_loading(self, text: str, *, is_draft: bool = False) -> Config:
        """Return what a restart would load if the config file were `text`. Raises OSError.

        Unlike `load`, this does not change the working directory. Directives may conflict in a
        draft, which is only a step towards the new file.
        """
        trial = Config(values={"dir": self.start_directory}, opens_log=False)

        def locate(path: str) -> str:
            return os.path.join(trial["dir"], path)

        def apply(words: list[str]) -> None:
            if words[0] == "dir" and len(words) == 2:
                trial.values["dir"] = os.path.realpath(locate(words[1]))
                if not os.access(trial["dir"], os.X_OK):
                    raise ValueRefused("The directory is missing or not accessible")
            else:
                trial._load_words(words)

        try:
            whole = source_text(bytes_of(text)) + self.overrides
            read_lines(whole, apply, trial._clamp if is_draft else trial._check_all, locate=locate)
        except ConfigError as error:
            # Leave out the quoted lines, which may hold passwords.
            lines = (x for x in str(error).split("\n") if not x.startswith((">>>", "***")))
            raise unloadable(". ".join(filter(None, lines))) from None
        conflict = availability_conflict(trial.values) or cache_conflict(trial.values)
        if conflict and not is_draft:
            raise unloadable(conflict)
        return trial

    def _load_words(self, words: list[str]) -> None:
        name, arguments = words[0], words[1:]
        directive = lookup(name)
        if directive is None:
            self._load_line(name, arguments)
            return
        if not directive.kind.several and len(arguments) != 1:
            raise ValueRefused(WRONG_NUMBER)
        if directive.kind.several and len(arguments) == 1 and arguments[0]:
            # One argument may hold several words: --save "60 1". Unbalanced quotes yield no words.
            arguments = split_words(arguments[0]) or []
        if substitute := SUBSTITUTES.get((name, " ".join(arguments).lower())):
            self.remarks.append(f"{name} {arguments[0]} is not supported; using {substitute}")
            arguments = [substitute]
        current = self.values[directive.name]
        if directive.kind.accumulates and directive.name not in self.given:
            current = ""
        value = directive.kind.parse(arguments, current)
        refusal = _refusal(directive, value)
        if refusal:
            raise ValueRefused(refusal)
        self.given.add(directive.name)
        self.values[directive.name] = value
        if isinstance(directive.kind, Directory):
            _enter(value)
            self.has_relative_dir = not os.path.isabs(arguments[0])
        if directive.name in NOT_ACTED_ON and NOT_ACTED_ON[directive.name].taken:
            changed = value != directive.default_value()
            if changed and directive.name not in self.accepted:
                self.accepted.append(directive.name)

    def _load_line(self, name: str, arguments: list[str]) -> None:
        """Load a config line that is not an ordinary setting, such as `user` or `loadmodule`.

        This also handles directives that have no effect here. Raises ValueRefused for an unknown or
        unsupported one.
        """
        if name in FORGOTTEN and len(arguments) == 1:
            return
        if arguments and (newer := WITHOUT_EFFECT.get(name)):
            if not newer.taken and " ".join(arguments).lower() not in newer.allowed:
                raise ValueRefused(newer.reason)
            if newer.taken and name not in self.accepted:
                self.accepted.append(name)
            return
        fits = {
            "rename-command": len(arguments) == 2,
            "user": len(arguments) >= 1,
            "loadmodule": len(arguments) >= 1,
            "sentinel": True,
        }
        if not fits.get(name, False):
            if "." in name and name not in LINES_ONLY:
                raise ValueRefused(
                    "Module config specified without value"
                    if not arguments
                    else NOT_ACTED_ON["loadmodule"].reason
                )
            hint = suggestion(name, {*BY_NAME, *ALIASES, *LINES_ONLY, *WITHOUT_EFFECT, *FORGOTTEN})
            raise ValueRefused(f"Bad directive or wrong number of arguments{hint}")
        if name == "sentinel":
            if arguments:
                raise ValueRefused("sentinel directive while not in sentinel mode")
            return
        if name == "loadmodule" and (module := _built_in(arguments[0])):
            for directive, value in directives_in(module, arguments[1:]):
                self.module_options.add(directive)
                if directive not in self.given:  # as in Redis, an explicit directive wins
                    self._load_words([directive, value])
            self.remarks.append(f"{arguments[0]} is not loaded; using the built-in module")
            return
        if name in NOT_ACTED_ON:
            raise ValueRefused(NOT_ACTED_ON[name].reason)
        self.lines.setdefault(name, []).append(arguments)

    def _check_all(self) -> None:
        """Check for conflicts between directives, and clamp values to their limits."""
        if self["logfile"] and self.opens_log:
            try:
                os.close(os.open(self["logfile"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666))
            except OSError as error:
                raise ValueRefused(f"Can't open the log file: {error.strerror}") from None
        if is_cluster_node(self.values) and self["replicaof"]:
            raise ValueRefused("replicaof directive not allowed in cluster mode")
        if self["cluster-enabled"] and configured_groups(self["key-group"]):
            raise ValueRefused(IN_CLUSTER_MODE)
        if self["cluster-enabled"] and self["min-sync-replicas"]:
            raise ValueRefused(NO_SYNC_IN_CLUSTER)
        if _exposes_protected_bus(self.values):
            raise ValueRefused(BUS_NEEDS_TLS)
        self._clamp()

    def _clamp(self) -> None:
        for directive in DIRECTIVES:
            if directive.clamp is not None:
                self.values[directive.name] = _clamped(directive, self.values[directive.name])

    # CONFIG GET and SET

    def show(self, name: str) -> str:
        """Return the directive's value, formatted as in CONFIG GET."""
        directive = BY_NAME[name]
        return directive.kind.show(self.values[directive.name])

    def matching(self, patterns: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the names and values that match CONFIG GET's `patterns`. O(patterns * directives).

        A name without a wildcard is returned as the client spelled it, as in Redis.
        """
        found: dict[bytes, bytes] = {}
        known: set[bytes] = set()
        aliases = ALIASES_74 if REPORTED.has_74 else {}
        listed = BY_NAME | {alias: BY_NAME[name] for alias, name in aliases.items()}
        for pattern in patterns:
            pattern = pattern.partition(b"\0")[0] if b"\0" in pattern else pattern
            if any(sign in pattern for sign in (b"*", b"?", b"[")):
                hits = [
                    (name.encode(), directive.name)
                    for name, directive in listed.items()
                    if Mark.HIDDEN not in directive.marks
                    and glob_match(pattern, name.encode(), nocase=True)
                ]
            else:
                named = lookup(text_of(pattern).lower())
                hits = [(pattern, named.name)] if named else []
            for shown, name in hits:
                if shown.lower() not in known:
                    known.add(shown.lower())
                    found[shown] = bytes_of(self.show(name))
        return found

    def prepare(
        self,
        pairs: Sequence[tuple[bytes, bytes]],
        local: bool = False,
        loading: bool = False,
        *,
        upgrading: bool = False,
        inherited: bool = False,
    ) -> ConfigValues:
        """Validate the (name, value) `pairs` of a CONFIG SET, and return the parsed values by name.

        Nothing is changed. `local` means that the client is on this machine, and `loading` that the
        dataset is still loading. `upgrading` means that the values come from the old server in a
        live upgrade, and `inherited` that they come from the group. Raises SetError.
        """
        allowed = self["enable-protected-configs"]
        protected = (
            Mark.NONE if allowed == "yes" or (allowed == "local" and local) else (Mark.PROTECTED)
        )
        chosen: dict[str, tuple[Directive, str]] = {}
        for raw_name, raw_value in pairs:
            shown = text_of(raw_name)
            name = shown.lower()
            if ignored := MODULE_DIRECTIVES_WITHOUT_EFFECT.get(name):
                if not ignored.taken and text_of(raw_value) not in ignored.allowed:
                    raise set_failed(shown, ignored.reason)
                logging.getLogger("shardis").warning("%s has no effect: %s", name, ignored.reason)
                continue
            directive = lookup(name)
            if directive is None:
                shown = shown.partition("\0")[0]
                raise SetError(
                    f"ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
                )
            if Mark.IMMUTABLE in directive.marks:
                if directive in OWN and text_of(raw_value) == self.show(name):
                    # Tools that replay CONFIG GET * skip Redis's immutable directives, but do not
                    # know about ours.
                    continue
                raise set_failed(shown, "can't set immutable config")
            if directive.marks & protected:
                raise set_failed(shown, "can't set protected config")
            if loading and Mark.NOT_LOADING in directive.marks:
                raise SetError(LOADING.decode())
            if name in chosen:
                raise set_failed(shown, "duplicate parameter")
            chosen[name] = directive, text_of(raw_value)
        changes: ConfigValues = {}
        for name, (directive, text) in chosen.items():
            kind = directive.kind
            # Enforce Redis 7.4's narrower ranges, but not on a value that is already in use.
            if name in KINDS_74 and REPORTED.has_74 and not upgrading and text != self.show(name):
                kind = KINDS_74[name]
            # Unlike in a config file, split on spaces only, without quoting.
            arguments = (text.split(" ") if text else []) if kind.several else [text]
            present = changes.get(directive.name, self.values[directive.name])
            try:
                value = kind.parse(arguments, "" if kind.accumulates else present)
            except ValueRefused as error:
                raise set_failed(name, str(error)) from None
            refusal = _refusal(directive, value)
            if refusal:
                raise set_failed(name, refusal)
            if name == "min-sync-replicas" and value and self["cluster-enabled"]:
                raise set_failed(name, NO_SYNC_IN_CLUSTER)
            changes[directive.name] = _clamped(directive, value)
        after = self.values | changes
        if changes.keys() & {CACHES, "maxmemory-policy"} and (conflict := cache_conflict(after)):
            raise set_failed(CACHES if CACHES in changes else "maxmemory-policy", conflict)
        if _exposes_protected_bus(after):
            raise set_failed(
                BUS_PROTECTION if BUS_PROTECTION in changes else "tls-cluster", BUS_NEEDS_TLS
            )
        if after["min-sync-replicas"] and not after["replica-read-only"]:
            if not (upgrading or inherited):
                name = (
                    "replica-read-only" if "replica-read-only" in changes else "min-sync-replicas"
                )
                raise set_failed(name, NEEDS_READ_ONLY)
            changes["replica-read-only"] = True  # no client can be told, so keep the guarantee
        return changes

    def commit(self, changes: ConfigValues) -> None:
        """Store the values that `prepare` returned, and change directory if they include `dir`.

        This affects only the calling process. On SetError, nothing has changed.
        """
        names = names_in(changes)
        for name in names:
            if isinstance(BY_NAME[name].kind, Directory):
                try:
                    _enter(str(changes[name]))
                except ValueRefused as error:
                    raise set_failed(name, str(error)) from None
        if changes.get("replicaof", self["replicaof"]) != self["replicaof"]:
            self.has_temporary_link = False
        self.values.update(changes)
        self.given.update(names)
        self.changed.update(names)
        for name in names:
            self.derived.pop(name, None)

    def commit_valid(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Store values that were in use elsewhere, and skip those that are invalid here.

        They are validated together, because one may be valid only beside another.
        """
        try:
            self.commit(self.prepare(pairs, upgrading=True))
        except SetError:
            for pair in (*pairs, *pairs):  # twice, since a pair may need a later one
                with contextlib.suppress(SetError):
                    self.commit(self.prepare([pair], upgrading=True))

    # CONFIG REWRITE

    def rewrite(
        self,
        all_values: bool = False,
        users: Sequence[str] = (),
        check_users: Callable[[Config, Collection[str]], None] = lambda *_: None,
    ) -> None:
        """Write the current values and the ACL lines in `users` to the config file. Raises OSError.

        A directive at its default value is normally not added to the file, unless `all_values` is
        set. The file is installed only if it loads. `check_users` gets the result of that, and the
        names of the users that were left out because they are defined elsewhere.
        """
        skipped = LINK_DIRECTIVES if self.has_temporary_link else frozenset()
        if self.has_relative_dir and "dir" in self.options:
            skipped |= {"dir"}  # the option would be resolved against the new line
        new = [
            (
                directive.name,
                directive.kind.rewrite(
                    directive.name,
                    self.requested(directive.name),
                    self._unwritten(directive),
                ),
            )
            for directive in DIRECTIVES
            if directive.name not in skipped
        ]
        if all_values:
            new = [(name, Rewritten(one.lines, (True,) * len(one.lines))) for name, one in new]
        old = present_text(self.file)

        def with_users(*lines: str) -> str:
            return rewritten(old, [*new, ("user", Rewritten(lines, (True,) * len(lines)))])

        draft = self.try_loading(with_users(), is_draft=True)
        external = {name for name, *_ in draft.lines.get("user", [])}
        text = with_users(*(line for line in users if line.split(" ")[1] not in external))
        draft = self.try_loading(text, is_draft=True)
        if overridden := self._overridden(old, draft) - self.options - skipped:
            text = overriding_includes(text, [one for one in new if one[0] in overridden])
        trial = self.try_loading(text)
        check_users(trial, external)
        replace_file(self.file, bytes_of(text))
        for name in names_in(trial.values) - self.options - skipped:
            self.loaded[name] = trial[name]

    def _overridden(self, old: str, trial: Config) -> set[DirectiveName]:
        """Return the directives whose values a rewrite of the file `old` would lose to an include.

        `trial` is what the rewritten file loads. An edit of an included file that has yet to be
        loaded does not count, unless that directive was also changed at run time. Raises OSError if
        an invalid value in `old` makes it impossible to tell.
        """
        names = names_in(self.values) if has_include(old) else ()
        lost = {name for name in names if trial[name] != self.requested(name)}
        if lost - self.changed:
            try:
                known = rewritten(old, [])  # without its unknown directives
                before = self.try_loading(known, is_draft=True)
            except OSError as error:
                reason = str(error.strerror).partition(": ")[2]
                raise refused(f"correct the present file first: {reason}") from None
            lost -= {name for name in lost - self.changed if before[name] == trial[name]}
        return lost

    def rewrite_role(self) -> None:
        """Write `replicaof` to the config file, and leave the other lines alone. Raises OSError."""
        if self.has_temporary_link:
            return
        name: Final = "replicaof"
        lines = BY_NAME[name].kind.rewrite(name, self.requested(name), "")
        text = rewritten(present_text(self.file), [(name, lines)], keeps_unknown=True)
        if has_include(text):  # not `try_loading`: the file may be meant for the next release
            text = overriding_includes(text, [(name, lines)])
        replace_file(self.file, bytes_of(text))
        if name not in self.options:
            self.loaded[name] = self.requested(name)

    def _unwritten(self, directive: Directive) -> Any:
        """Return the value at which CONFIG REWRITE may omit this directive: normally its default.

        Return None if the directive must be written whatever its value.
        """
        # redis-server has a different default, so it needs the line to get the same value.
        if Mark.OUR_DEFAULT in directive.marks and directive.name in self.given:
            return None
        return None if directive.name in self.module_options else directive.default_value()


def set_failed(name: str, reason: str) -> SetError:
    """Return the CONFIG SET error for one directive."""
    return SetError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def _exposes_protected_bus(values: ConfigValues) -> bool:
    return is_cluster_node(values) and values[BUS_PROTECTION] and not values["tls-cluster"]


def _built_in(path: str) -> str | None:
    return next((one.name for one in MODULES if os.path.basename(path) in one.files), None)


def _refusal(directive: Directive, value: Any) -> str:
    """Return why this value is rejected as unsupported, or "" if it is accepted."""
    pending = NOT_ACTED_ON.get(directive.name)
    if pending is None or pending.taken:
        return ""
    return "" if value in (directive.default_value(), *pending.allowed) else pending.reason


def _clamped(directive: Directive, value: Any) -> Any:
    if directive.clamp is None:
        return value
    return min(max(value, directive.clamp[0]), directive.clamp[1])


def _enter(directory: str) -> None:
    try:
        os.chdir(directory)
    except OSError as error:
        raise ValueRefused(error.strerror or str(error)) from None
