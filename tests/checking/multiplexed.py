"""A client that puts a whole application on one RESP3 connection, as .NET and Lettuce do.

Its pipelines mix reads, changes of subscriptions, messages to itself and watched transactions, and
end anywhere. Nobody else uses its keys and channels, so it knows each reply beforehand. It also
joins and leaves the channel of a *ticker*, which stores and publishes each number in one EXEC.
"""

from __future__ import annotations

import itertools
import time
from collections import Counter, deque
from functools import partial

from tests.checking.requests import ACCOUNTS
from tests.sentinel.fleet import plain
from tests.support.resp_client import encode, parse

TICKS = "ticks"
COMMANDS_MAX = 40
CONFIRMATIONS = "subscribe", "unsubscribe", "psubscribe", "punsubscribe"


class Conversation:
    """Generates one connection's commands, and checks all that it receives, in that order."""

    def __init__(self, workload, random, name, counts):
        self._random, self._counts = random, counts
        self._tick_key = workload.key(0, TICKS)
        self._locked = [workload.key(at, "log") for at in range(ACCOUNTS)]
        self._keys = [workload.key(at, f"watched by {name}") for at in range(2)]
        self._channels = [f"{name}:{at}" for at in range(3)]
        self._numbers = itertools.count(1)
        self._unsent, self.unanswered = deque(), deque()  # of (command, check of its reply)
        # As of the last command that was generated:
        self._subscribed, self._watched, self._is_dirty = set(), set(), False
        # As of the last reply:
        self._confirmed, self._due = set(), deque()
        self._heard_tick, self._read_tick, self._due_tick = 0, None, 0

    def commands(self):
        """Return the next pipeline. It reads a key, so it notices if the ticker's shard is down."""
        steps = *[self._change] * 3, self._publish, self._read, self._watch, self._exec, self._write
        count = self._random.randint(1, COMMANDS_MAX)
        while len(self._unsent) < count:
            self._unsent += self._random.choice(steps)()
        self.unanswered += (self._unsent.popleft() for _ in range(count))
        if not self._ends_inside_multi():
            self.unanswered.append((("GET", self._tick_key), self._check_tick))
        return [command for command, _ in self.unanswered]

    def _ends_inside_multi(self):
        names = (command[0] for command, _ in self._unsent)
        return next((name for name in names if name in ("MULTI", "EXEC")), None) == "EXEC"

    def _change(self):
        name = self._random.choice([*self._channels, TICKS, TICKS])
        verb = "p" * (name == self._channels[0])
        if self._random.random() < (0.8 if name in self._subscribed else 0.1):
            verb += "unsubscribe"
            self._subscribed.discard(name)
        else:
            verb += "subscribe"
            self._subscribed.add(name)
        return [((verb, name), partial(self._confirm, [verb, name, str(len(self._subscribed))]))]

    def _publish(self):
        message = self._random.choice(self._channels), str(next(self._numbers))
        check = partial(self._check_count, message, message[0] in self._subscribed)
        return [(("PUBLISH", *message), check)]

    def _read(self):
        """Transactions lock the logs, so such a read makes the commands behind it wait."""
        if self._random.random() < 0.3:
            return [(("LLEN", self._random.choice(self._locked)), int)]
        return [(("GET", self._tick_key), self._check_tick)]

    def _watch(self):
        if self._random.random() < 0.2:
            self._watched, self._is_dirty = set(), False
            return [(("UNWATCH",), _expect("OK"))]
        self._watched.update(keys := self._some_keys())
        return [(("WATCH", *keys), _expect("OK"))]

    def _write(self):
        keys = self._some_keys()
        self._is_dirty |= not self._watched.isdisjoint(keys)
        return [(("MSET", *(word for key in keys for word in (key, 1))), _expect("OK"))]

    def _exec(self):
        writes = [(("SET", key, 1), _expect("QUEUED")) for key in self._some_keys()]
        check = partial(self._check_exec, self._is_dirty)
        self._watched, self._is_dirty = set(), False
        return [(("MULTI",), _expect("OK")), *writes, (("EXEC",), check)]

    def _some_keys(self):
        return self._random.sample(self._keys, self._random.choice([1, 1, 2]))

    def receive(self, raw):
        """Take a reply or a message that is not an error."""
        value = None if raw == b"_\r\n" else plain(parse(raw))
        if raw.startswith(b">") and value[0] not in CONFIRMATIONS:
            self._hear(*value[-2:])
        else:
            self.unanswered.popleft()[1](value)

    def _confirm(self, expected, reply):
        assert reply == expected, f"{reply} instead of {expected}"
        verb, name, _ = reply
        self._counts["changes"] += 1
        if "unsubscribe" not in verb:
            self._confirmed.add(name)
            return
        self._confirmed.discard(name)
        assert all(channel != name for channel, _ in self._due), f"{name} lost a counted message"
        if name == TICKS:
            assert self._heard_tick >= self._due_tick, f"{self._due_tick} was read but not heard"
            self._read_tick = None

    def _check_count(self, message, is_subscribed, reply):
        assert int(reply) == is_subscribed, f"{message} was counted {reply} times"
        self._due += [message] * is_subscribed

    def _hear(self, channel, text):
        assert channel in self._confirmed, f"{text} came outside a subscription to {channel}"
        self._counts["ticks" if channel == TICKS else "own messages"] += 1
        if channel == TICKS:
            assert int(text) > self._heard_tick, f"tick {text} came after {self._heard_tick}"
            self._heard_tick = int(text)
            return
        # With several shards, a message can overtake the reply to its PUBLISH.
        if not self._due:
            self._take_early(channel, text)
        else:
            assert self._due.popleft() == (channel, text), f"message {text} is out of order"

    def _take_early(self, channel, text):
        at, (command, _) = next(
            ((at, one) for at, one in enumerate(self.unanswered) if _is_counted(one[1])),
            (0, ((), None)),
        )
        assert command == ("PUBLISH", channel, text), f"message {text} is out of order"
        self.unanswered[at] = command, _expect("1")

    def _check_tick(self, reply):
        """A number that was stored between two reads of one subscription must be heard in it."""
        if TICKS in self._confirmed:
            tick = int(reply or 0)
            if self._read_tick not in (None, tick):
                self._due_tick = tick
            self._read_tick = tick

    def _check_exec(self, is_dirty, reply):
        assert reply is None or not is_dirty, "EXEC ran although a watched key had changed"
        self._counts["needless aborts"] += reply is None and not is_dirty
        self._counts["aborts" if reply is None else "commits"] += 1


def _expect(expected):
    def check(reply):
        assert reply == expected, f"{reply} instead of {expected}"

    return check


def _is_counted(check):
    return isinstance(check, partial) and check.args[1:] == (True,)


class Multiplexed:
    """Adds such connections and their ticker to `clients`. An error reply makes one reconnect.

    `counts` has "needless aborts", which only a fault excuses.
    """

    def __init__(self, clients, random, connections=2):
        self.counts, self._clients, self._random = Counter(), clients, random
        self._ticks, self._names = itertools.count(1), itertools.count()
        clients.spawn(self._tick)
        for _ in range(connections):
            clients.spawn(self._converse)

    def _tick(self, client):
        key, commands = self._clients.workload.key(0, TICKS), []
        for tick in itertools.islice(self._ticks, self._random.randint(1, 3)):
            commands += ("MULTI",), ("SET", key, tick), ("PUBLISH", TICKS, tick), ("EXEC",)
        time.sleep(self._clients.pause / 4)
        client.send(b"".join(encode(*command) for command in commands))
        replies = [self._clients.read(client) for _ in commands]
        return not any(reply.startswith(b"-") for reply in replies)

    def _converse(self, client):
        name = f"visitor {next(self._names)}"
        conversation = Conversation(self._clients.workload, self._random, name, self.counts)
        client.send(encode("HELLO", 3))
        self._clients.read(client)
        while True:
            time.sleep(self._clients.pause * self._random.random())
            commands, received = conversation.commands(), []
            client.send(b"".join(encode(*command) for command in commands))
            while conversation.unanswered:
                received.append(raw := self._clients.read(client))
                if raw.startswith(b"-") or b"\r\n-" in raw:
                    return False
                try:
                    conversation.receive(raw)
                except AssertionError as error:
                    error.add_note(f"sent {commands}\nreceived {received}")
                    raise
