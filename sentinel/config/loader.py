"""Reads sentinel.conf, which has shardis-server's directives plus the `sentinel ...` lines."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from router.config import BY_NAME, Config, ConfigError, ValueRefused
from router.config.reader import read_text
from sentinel.config.statements import StatementError, restore
from sentinel.core.state import State

DEFAULT_PORT: Final = 26379


class SentinelConfig(Config):
    def __init__(self, file: str, failure: StatementError | None = None) -> None:
        super().__init__(file, {"port": DEFAULT_PORT})
        self.statements: list[list[str]] = []
        self._failure = failure

    def _load_words(self, words: list[str]) -> None:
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


def load(state: State, path: str, overrides: str = "") -> Config:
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
