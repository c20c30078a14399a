"""Tells tools which directives a server has resolved, since CONFIG GET shows only the result."""

from __future__ import annotations

from typing import Final
from urllib.parse import parse_qsl, urlencode

from router.config.auto_memory import is_automatic
from router.config.directives import BY_NAME
from router.config.key_groups import configured_groups
from router.config.sizing import resolve_sizing
from router.config.values import Config

FIELD: Final = "derived_config"


def encode(config: Config) -> str:
    """Return the requested value of each derived directive, as the value of an INFO field."""
    requested = dict(config.derived)
    wanted = config.loaded.get("maxclients", 0)
    if wanted > config["maxclients"] and "maxclients" not in config.changed:
        requested["maxclients"] = wanted  # the start lowered it to fit the open file limit
    shown = {name: BY_NAME[name].kind.show(value) for name, value in sorted(requested.items())}
    return urlencode(shown, errors="surrogateescape")


def decode(text: str) -> dict[str, str]:
    return dict(parse_qsl(text, keep_blank_values=True, errors="surrogateescape"))


def predict(config: Config) -> set[str]:
    """Return the directives that a start with `config` would derive, which changes `config`."""
    resolve_sizing(config)
    names = set(config.derived)
    if is_automatic(config):
        names.add("maxmemory")
    if configured_groups(config["key-group"]) is None:
        names.add("key-group")
    return names
