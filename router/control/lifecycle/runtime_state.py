"""Keeps changes made with CONFIG SET or ACL commands across a live upgrade.

The new server reads the configuration files again, so it would lose changes that were never saved
to them. The old server therefore sends it those changes. The new server applies each one, unless
someone has also edited that directive or user in the file. The file then wins, and the conflict is
logged.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from protocol.settings.words import bytes_of, text_of
from router.acl.rules import RuleError
from router.acl.users import Acl
from router.common.log import logger
from router.config import BY_NAME, Config, Mark, SetError
from router.config.directives import FORGOTTEN
from router.config.sizing import resolve_sizing
from router.control.lifecycle.upgrade_new import UpgradeError

UserRules = list[str] | None
"""A user's ACL rules, or None if the user does not exist."""


@dataclass(slots=True)
class RuntimeState:
    """The directives and ACL users that were changed at run time.

    Each name maps to (value in the files, value in effect). Later versions read the JSON form of
    this class, so it must stay compatible.
    """

    directives: dict[str, tuple[str, str]] = field(default_factory=dict)
    users: dict[str, tuple[UserRules, UserRules]] = field(default_factory=dict)
    has_temporary_link: bool = False

    @classmethod
    def capture(cls, config: Config, acl: Acl) -> RuntimeState:
        """Collect the directives and users that now differ from the config and ACL files."""
        state = cls(has_temporary_link=config.has_temporary_link)
        for name in sorted(config.changed):
            loaded, current = config.loaded[name], config.requested(name)
            if current != loaded and (is_carried(name) or name == "replicaof"):
                state.directives[name] = as_text(name, loaded), as_text(name, current)
        if config["sentinel-group"]:
            state.directives["replicaof"] = config.loaded["replicaof"], config["replicaof"]
        users = acl.definitions()
        for user in sorted(users.keys() | acl.loaded.keys()):
            if users.get(user) != acl.loaded.get(user):
                state.users[text_of(user)] = acl.loaded.get(user), users.get(user)
        return state

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, data: bytes) -> RuntimeState:
        fields = json.loads(data)
        return cls(fields["directives"], fields["users"], fields.get("has_temporary_link", False))

    def restore(self, config: Config, acl: Acl) -> None:
        """Apply the saved runtime changes to a freshly loaded `config` and `acl`.

        Raises UpgradeError.
        """
        self._restore_users(acl)
        self._restore_directives(config)

    def _restore_directives(self, config: Config) -> None:
        kept = []
        for name, (loaded, current) in self.directives.items():
            if name in FORGOTTEN:  # the old server still had it, without any effect
                continue
            in_file = name in config.given and name not in config.options
            # In a sentinel group, the current role always wins over the file.
            in_file &= not (name == "replicaof" and config["sentinel-group"])
            if in_file and as_text(name, config.requested(BY_NAME[name].name)) not in (
                loaded,
                current,
            ):
                logger.warning("Upgrade: the edited config file overrides the value of %s", name)
            elif name == "replicaof":  # REPLICAOF changes it, CONFIG SET cannot
                config.commit({"replicaof": current})
                config.has_temporary_link = self.has_temporary_link
            else:
                kept.append((bytes_of(name), bytes_of(current)))
                logger.info("Upgrade: keeping the runtime value of %s", name)
        try:
            config.commit(config.prepare(kept, upgrading=True))
        except SetError as error:
            raise UpgradeError(f"the new version rejects a runtime setting: {error}") from None
        resolve_sizing(config)

    def _restore_users(self, acl: Acl) -> None:
        for shown, (loaded, current) in self.users.items():
            name = bytes_of(shown)
            in_file = acl.loaded.get(name)
            # An edited file must not newly let the user log in without a password.
            would_open = is_open(in_file) and not is_open(current)
            if in_file not in (loaded, current) and not would_open:
                logger.warning("Upgrade: the edited configuration overrides ACL user %r", shown)
                continue
            logger.info("Upgrade: keeping the runtime changes to ACL user %r", shown)
            try:
                if current is None:
                    acl.delete([name])
                else:
                    acl.set_user(name, [b"reset", *map(bytes_of, current)])
            except RuleError as error:
                raise UpgradeError(
                    f"the new version rejects ACL user {shown!r}: {error.reason.decode()}"
                ) from None


def is_carried(name: str) -> bool:
    """Return whether a runtime change of this directive survives an upgrade.

    Changes of `dir` and `dbfilename` do not, because the new server must be able to find the data
    from its config file.
    """
    return not BY_NAME[name].marks & (Mark.PROTECTED | Mark.IMMUTABLE)


def is_open(rules: UserRules) -> bool:
    """Return whether these ACL rules let anyone log in: the user is enabled and has no password."""
    return rules is not None and {"on", "nopass"} <= set(rules)


def as_text(name: str, value: Any) -> str:
    """Format the value of directive `name` as an argument for CONFIG SET."""
    # Strings bypass `show`, which can drop a flag of notify-keyspace-events.
    return value if isinstance(value, str) else BY_NAME[name].kind.show(value)
