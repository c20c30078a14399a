"""Converts between a sentinel's state and the `sentinel ...` lines of its config file.

Each line is represented as the list of its arguments, without the leading `sentinel`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from router.config import ValueRefused
from router.config.reader import suggestion
from sentinel.config import options
from sentinel.core import membership
from sentinel.core.address import Address
from sentinel.core.messages import ID_LENGTH
from sentinel.core.model import Group, Vote
from sentinel.core.settings import Policy, Settings, field_of
from sentinel.core.state import State

NO_SUCH_GROUP: Final = "No such master with specified name."
NAMES: Final = {
    *("myid", "current-epoch", "monitor", "config-epoch", "leader-epoch", "rename-command"),
    *("known-replica", "known-slave", "known-sentinel"),
    *options.GLOBAL_IN_FILE,
    *options.GROUP_IN_FILE,
    *options.ALIASES,
}


class Statement(NamedTuple):
    words: list[str]
    is_default: bool = False  # if True, it is written only to update an existing line


class StatementError(Exception):
    """Some `sentinel` lines are invalid. `reasons` maps each one's index to its error."""

    def __init__(self, reasons: dict[int, str]) -> None:
        super().__init__(next(iter(reasons.values())))
        self.reasons = reasons


def restore(state: State, lines: Sequence[Sequence[str]]) -> None:
    """Apply the config file's `sentinel` lines, in any order, to `state`. Raises StatementError."""

    def phase(index: int) -> int:
        name = lines[index][0].lower()
        return 0 if name == "myid" or name in options.GLOBAL_IN_FILE else 1 + (name != "monitor")

    reasons: dict[int, str] = {}
    failed_groups: set[str] = set()  # names with a bad `monitor` line; report only that line
    for index in sorted(range(len(lines)), key=phase):
        option, *values = lines[index]
        try:
            _apply(state, [options.canonical(option), *values])
        except ValueRefused as error:
            if str(error) != NO_SUCH_GROUP or values[0] not in failed_groups:
                reasons[index] = str(error)
            if option.lower() == "monitor":
                failed_groups.update(values[:1])
    if reasons:
        raise StatementError(reasons)
    for group in state.groups.values():
        state.epoch = max(state.epoch, group.config_epoch, group.vote.epoch)


def dump(state: State) -> Iterator[Statement]:
    def place(address: Address) -> tuple[str, str]:
        if state.settings.resolve_hostnames:
            return state.words(address)
        return address.ip or address.host, str(address.port)  # a hostname would fail to load

    yield Statement(["myid", state.id])
    yield Statement(["current-epoch", str(state.epoch)])
    yield from _options(options.GLOBAL_IN_FILE, state.settings, Settings())
    for name, group in state.groups.items():
        policy, primary = group.policy, group.advertised
        yield Statement(["monitor", name, *place(primary.address), str(policy.quorum)])
        yield from _options(options.GROUP_IN_FILE, policy, Policy(policy.quorum), name)
        yield Statement(["config-epoch", name, str(group.config_epoch)])
        yield Statement(["leader-epoch", name, str(group.vote.epoch)])
        for old, new in policy.renames.items():
            yield Statement(["rename-command", name, old, new])
        for server in group.servers:
            if server is not primary:
                yield Statement(["known-replica", name, *place(server.address)])
        for id, peer in group.peers.items():
            yield Statement(["known-sentinel", name, *place(peer.address), id])


def _options(
    names: Iterable[str], values: object, defaults: object, *group: str
) -> Iterator[Statement]:
    for name in names:
        value, default = getattr(values, field_of(name)), getattr(defaults, field_of(name))
        if value != "":
            yield Statement([name, *group, options.show(value)], value == default)


def _apply(state: State, words: list[str]) -> None:
    match words:
        case ["myid", id]:
            if len(id) != ID_LENGTH:
                raise ValueRefused("Malformed Sentinel id in myid option.")
            state.id = id
        case ["current-epoch", epoch]:
            state.epoch = max(state.epoch, options.parse_epoch(epoch))
        case [option, value] if option in options.GLOBAL_IN_FILE:
            setattr(state.settings, field_of(option), options.GLOBAL_IN_FILE[option](value))
        case ["monitor", name, host, port, quorum]:
            if name in state.groups:
                raise ValueRefused(options.DUPLICATE_NAME)
            address = _address(state, host, port)
            membership.add_group(state, name, address, options.parse_quorum(quorum))
        case [option, name, value] if option in options.GROUP_IN_FILE:
            policy = _group(state, name).policy
            setattr(policy, field_of(option), options.GROUP_IN_FILE[option](value))
        case ["config-epoch", name, epoch]:
            _group(state, name).config_epoch = options.parse_epoch(epoch)
        case ["leader-epoch", name, epoch]:
            _group(state, name).vote = Vote("", options.parse_epoch(epoch))
        case ["known-replica" | "known-slave", name, host, port]:
            membership.add_replica(state, _group(state, name), _address(state, host, port))
        case ["known-sentinel", name, host, port, id]:
            group = _group(state, name)
            if len(id) != ID_LENGTH:
                raise ValueRefused("Malformed Sentinel id in known-sentinel option.")
            if id in group.peers:
                raise ValueRefused("Duplicate runid for sentinel.")
            if id != state.id:
                membership.add_peer(state, group, id, _address(state, host, port))
        case ["known-sentinel", _, _, _]:
            pass  # an old format without the ID; the peer is discovered again
        case ["rename-command", name, old, new]:
            renames = _group(state, name).policy.renames
            if old.upper() in renames:
                raise ValueRefused("Same command renamed multiple times with rename-command.")
            renames[old.upper()] = new
        case _:
            hint = suggestion(words[0], NAMES)
            raise ValueRefused(f"Unrecognized sentinel configuration statement.{hint}")


def _group(state: State, name: str) -> Group:
    if name not in state.groups:
        raise ValueRefused(NO_SUCH_GROUP)
    return state.groups[name]


def _address(state: State, host: str, port: str) -> Address:
    address = state.address(host, options.parse_port(port))
    if address is None:
        raise ValueRefused(
            "Can't resolve instance hostname. Use an IP address, or set "
            "'sentinel resolve-hostnames yes'."
        )
    return address
