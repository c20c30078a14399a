"""Answers CONFIG GET from the values that the router publishes in shared memory."""

from __future__ import annotations

from itertools import chain
from typing import Final

from actors.ipc.bulletin import Bulletin
from protocol.reply import Reply
from router.config import Config
from router.config.directives import BY_NAME

CACHED_REPLIES_MAX: Final = 64
CACHED_ARGUMENT_BYTES_MAX: Final = 1024


class ShownConfig(Config):
    """A Config that holds the strings that CONFIG GET shows, instead of parsed values."""

    def show(self, name: str) -> str:
        return str(self.values[BY_NAME[name].name])


class ConfigView:
    def __init__(self, bulletin: Bulletin) -> None:
        self._bulletin = bulletin
        self._version = 0
        self._shown: Config | None = None
        self._replies: dict[tuple[object, ...], bytes] = {}

    def reply(self, args: list[bytes], resp: int) -> bytes | None:
        """Return the reply to CONFIG GET, or None if the router has to be asked."""
        if self._bulletin.version[0] != self._version:
            self._version, values = self._bulletin.read()
            self._shown = values and ShownConfig(values=values)
            self._replies.clear()
        key = resp, *args
        found = self._replies.get(key)
        if found is None and self._shown is not None:
            reply, matches = Reply(resp), self._shown.matching(args[2:])
            reply.map(len(matches))
            for word in chain(*matches.items()):
                reply.bulk(word)
            found = reply.take()
            if len(self._replies) >= CACHED_REPLIES_MAX:
                self._replies.clear()
            if sum(map(len, args)) + len(args) <= CACHED_ARGUMENT_BYTES_MAX:
                self._replies[key] = found
        return found
