"""Checks the `user` lines of a rewritten config file before it is installed."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from protocol.settings.words import bytes_of
from router.acl.catalog import Catalog
from router.acl.rules import RuleError, Rules
from router.config import Config
from router.config.rewriter import refused, unloadable


def require_users(
    running: Mapping[bytes, list[str]], catalog: Catalog, loaded: Config, external: Collection[str]
) -> None:
    """Raise OSError unless a start with the configuration `loaded` accepts all its users.

    `external` names the users that are defined outside the file, such as in an included one. They
    must equal their definitions in `running`, because a second definition would stop the start.
    """
    rules, seen = Rules(catalog), set[str]()
    rules.all_channels = loaded["acl-pubsub-default"] == "allchannels"
    for name, *words in loaded.lines.get("user", []):
        if name in seen or loaded["aclfile"]:
            raise unloadable(f"user {name!a} is defined twice, or beside an aclfile")
        seen.add(name)
        try:
            user = rules.changed(rules.new_user(bytes_of(name)), [*map(bytes_of, words)])
        except RuleError as error:
            raise unloadable(f"user {name!a}: {error.reason.decode()}") from None
        if name in external and sorted(user.definition()) != sorted(running.get(user.name, ())):
            raise refused(
                f"user {name!a} differs from its definition in an included file or on the command "
                "line. Update or remove that definition first"
            )
