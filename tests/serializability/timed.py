"""A strict serializability checker for histories in which keys have TTLs.

It searches for a serial order of the requests that explains every reply. The order must respect
real time, and the order in which each client sent its requests.

With TTLs, a reply also depends on when the request ran. So the search also picks a time for each
request, between its start and its end. Time must not go backwards between requests that use the
same key.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Request:
    """One request in a history: a command, or all the commands of an EXEC or script.

    `replies` has the commands' replies, or is None if WATCH aborted the EXEC.
    """

    commands: tuple[tuple[Any, ...], ...]
    replies: tuple[Any, ...] | None
    start_us: int
    end_us: int
    is_exec: bool = False


class Keys:
    """A model of the keyspace at one instant, `now_ms`.

    Each hash has a single field, so it is modeled like a string with that field's value and TTL.
    """

    def __init__(self, entries, now_ms):
        self.entries = dict(entries)  # key -> value, deadline
        self.now_ms = now_ms
        self.used = set()

    def entry(self, key):
        self.used.add(key)
        value, deadline = self.entries.get(key, (None, None))
        if deadline is not None and deadline < self.now_ms:
            del self.entries[key]
            return None, None
        return value, deadline

    def get(self, key):
        return self.entry(key)[0]

    def put(self, key, value, ttl_ms=None):
        kept = self.entry(key)[1]
        self.entries[key] = value, kept if ttl_ms is None else self.now_ms + ttl_ms
        if value in (None, ()):
            del self.entries[key]

    def run(self, command):
        match command:
            case ("GET", key) | ("HGET", key, _):
                return self.get(key)
            case ("MGET", *keys):
                return tuple(map(self.get, keys))
            case ("EXISTS", *keys):
                return sum(self.get(key) is not None for key in keys)
            case ("LRANGE", key, 0, -1):
                return self.get(key) or ()
            case ("PTTL", key):
                value, deadline = self.entry(key)
                return -2 if value is None else -1 if deadline is None else deadline - self.now_ms
            case ("WATCH", _):
                return "OK"
        return self.write(command)

    def write(self, command):
        match command:
            case ("SET", key, value, *options, "PX", ttl_ms):
                if options == ["NX"] and self.get(key) is not None:
                    return None
                self.put(key, value, ttl_ms)
                return "OK"
            case ("MSETEX", _, *pairs, "PX", ttl_ms):
                for key, value in zip(pairs[::2], pairs[1::2], strict=True):
                    self.put(key, value, ttl_ms)
                return 1
            case ("HSETEX", key, "PX", ttl_ms, "FIELDS", 1, _, value):
                self.put(key, value, ttl_ms)
                return 1
            case ("INCR", key):
                self.put(key, (self.get(key) or 0) + 1)
                return self.get(key)
            case ("PEXPIRE", key, ttl_ms):
                self.put(key, self.get(key), ttl_ms)
                return int(key in self.entries)
            case ("DEL", *keys):
                return len([self.entries.pop(key) for key in keys if self.get(key) is not None])
            case ("RPUSH", key, value):
                self.put(key, (*(self.get(key) or ()), value))
                return len(self.get(key))
            case ("LMOVE" | "BLMOVE", source, target, "LEFT", "RIGHT", *_):
                if (items := self.get(source)) is None:
                    return None
                self.put(source, items[1:])
                self.write(("RPUSH", target, items[0]))
                return items[0]
        raise ValueError(f"the model has no {command}")


def outcomes(request, entries, times, watched):
    """Yield each possible state after `request`, given the replies that it got.

    The other arguments are the state before the request, and each result has the same three parts:

    - `entries`: each key's value and expiry time.
    - `times`: when each key was last used.
    - `watched`: the entries of the client's watched keys, as they were at the time of WATCH.
    """
    if request.replies is None:
        yield entries, times.items(), ()
        return
    seen = set()
    # Try each millisecond in which the request may have run. If several leave the same entries,
    # yield only the earliest.
    for now_ms in range(request.start_us // 1000, request.end_us // 1000 + 1):
        keys = Keys(entries, now_ms)
        if request.is_exec and any(keys.entry(key) != entry for key, entry in watched):
            continue
        watches = () if request.is_exec else watched
        watches += tuple((c[1], keys.entry(c[1])) for c in request.commands if c[0] == "WATCH")
        if tuple(map(keys.run, request.commands)) != request.replies:
            continue
        after = frozenset(keys.entries.items())
        if after not in seen and all(times.get(key, 0) <= now_ms for key in keys.used):
            seen.add(after)
            yield after, frozenset((times | dict.fromkeys(keys.used, now_ms)).items()), watches


def unexplained(clients: list[list[Request]]) -> list[Request]:
    """Return [] if some serial order of the requests explains all their replies.

    `clients` has each client's requests in the order sent. If there is no such order, return each
    client's next request at the furthest point that the search reached.
    """
    furthest = start = (0,) * len(clients)
    failed = {}  # state -> the key times already tried with it; later times cannot do better

    def pending(done):
        return {n: clients[n][at] for n, at in enumerate(done) if at < len(clients[n])}

    def search(done, entries, times, watches):
        nonlocal furthest
        furthest = max(furthest, done, key=sum)
        if not (requests := pending(done)):
            return True
        past_ms = min(request.start_us for request in requests.values()) // 1000
        times = {key: time_ms for key, time_ms in times if time_ms > past_ms}
        entries = frozenset(
            (key, (value, deadline))
            for key, (value, deadline) in entries
            if deadline is None or deadline >= times.get(key, past_ms)
        )
        tried = failed.setdefault((done, entries, watches), [])
        if any(all(one[key] <= times.get(key, 0) for key in one) for one in tried):
            return False
        tried.append(times)
        for n, request in sorted(requests.items(), key=lambda item: item[1].end_us):
            if any(other.end_us < request.start_us for other in requests.values()):
                continue
            following = (*done[:n], done[n] + 1, *done[n + 1 :])
            for *state, watched in outcomes(request, entries, times, watches[n]):
                if search(following, *state, (*watches[:n], watched, *watches[n + 1 :])):
                    return True
        return False

    search(start, frozenset(), frozenset(), ((),) * len(clients))
    return list(pending(furthest).values())
