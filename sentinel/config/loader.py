"""Reads sentinel.conf, which has shardis-server's directives plus the `sentinel ...` lines."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from protocol.settings.words import split_words
from router.config import BY_NAME, Config, ConfigError, ValueRefused
from router.config.reader import read_text
from router.config.rewriter import MARK
from sentinel.config.statements import StatementError, restore
from sentinel.core.state import State

DEFAULT_PORT: Final = 26379
UNIQUE: Final = ("monitor", "known-replica", "known-slave", "known-sentinel", "rename-command")
"""The `sentinel` lines that must not be repeated."""


class SentinelConfig(Config):
    def __init__(self, file: str, failure: StatementError | None = None) -> None:
        super().__init__(file, {"port": DEFAULT_PORT})
        self.statements: list[list[str]] = []
        self._failure = failure
        text = read_text(file)
        lines = filter(None, (split_words(line.strip()) for line in text.split("\n")))
        self._unread = [[name.lower(), *rest] for name, *rest in lines]  # of the main file
        self.own = set(filter(None, map(_subject, self._unread)))
        self._is_rewritten = MARK in text

    def _load_words(self, words: list[str]) -> None:
        # A sentinel must save its state, and can write only the main file. What it has saved there
        # replaces the original in an included file or on the command line.
        if self._is_rewritten and _subject(words) in self.own:
            if words not in self._unread:
                return
            self._unread.remove(words)
        match words:
            case ["sentinel", _, *_]:
                self.statements.append(words[1:])
                if self._failure and (
                    reason := self._failure.reasons.get(len(self.statements) - 1)
                ):
                    raise ValueRefused(reason)
            case ["tls-replication" | "tls-cluster" as name, value]:
                self.values[name] = BY_NAME[name].kind.parse([value], None)
            case _:
                super()._load_words(words)


def _subject(words: list[str]) -> tuple[str, str] | None:
    """Return the user or group of a line that may appear only once, or None for any other line."""
    match words:
        case ["user", name, *_]:
            return "user", name
        case ["sentinel", option, name, *_] if option.lower() in UNIQUE:
            return "group", name
    return None


def load(state: State, path: str, overrides: str = "") -> SentinelConfig:
    """Load the sentinel.conf at `path`, and change the working directory to its `dir`.

    The `sentinel ...` lines are applied to `state`. The other directives, such as `port`, are
    returned as a Config. `overrides` holds extra config lines. Raises ConfigError, OSError.
    """
    path, directory = os.path.realpath(path), os.getcwd()
    text = read_text(path)
    # The config reader ignores the rest of a line after a NUL, which here could lose a saved vote.
    before, nul, _ = Path(path).read_bytes().partition(b"\0")
    if nul:
        line = before.count(b"\n") + 1
        raise ConfigError(f"The config file {path} is corrupt: NUL byte at line {line}")
    config = SentinelConfig(path)
    try:
        try:
            config.load(text, overrides)
        finally:  # report bad `sentinel` lines along with other bad directives
            restore(state, config.statements)
    except StatementError as failure:
        # `sentinel` lines are applied out of order. Parse again to get the errors' line numbers.
        os.chdir(directory)
        SentinelConfig(path, failure).load(text, overrides)
        raise ConfigError(str(failure)) from None
    settings = state.settings
    settings.port = (config["tls-replication"] and config["tls-port"]) or config["port"]
    settings.requirepass, settings.loglevel = config["requirepass"], config["loglevel"]
    return config
