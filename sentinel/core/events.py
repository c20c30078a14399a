"""Emits sentinel events, such as +sdown, and runs the user's scripts for them.

Each event is logged, and published on the pub/sub channel of the same name. The scripts are
notification-script and client-reconfig-script.
"""

from __future__ import annotations

import logging
from typing import Final

from actors.system.diagnosis import VERBOSE
from sentinel.core.address import Address
from sentinel.core.model import Group, Node, Peer
from sentinel.core.state import State

ROUTINE: Final = {
    **dict.fromkeys(("+role-change", "-role-change"), VERBOSE),
    **dict.fromkeys(
        (
            *("+slave", "+reboot", "+convert-to-slave", "+fix-slave-config"),
            *("+sentinel", "+sentinel-address-switch", "+sentinel-invalid-addr"),
            *("+failover-state-send-slaveof-noone", "+failover-state-wait-promotion"),
            *("+slave-reconf-sent", "+slave-reconf-inprog", "+slave-reconf-done"),
            *("+slave-reconf-sent-be", "-slave-reconf-sent-timeout"),
        ),
        logging.INFO,
    ),
}
"""Log levels of routine events. All others are warnings and run the notification script."""


def emit(state: State, event: str, text: str, group: Group | None = None) -> None:
    state.environment.log(ROUTINE.get(event, logging.WARNING), f"{event} {text}")
    state.environment.publish(event, text)
    if group and group.policy.notification_script and event not in ROUTINE:
        state.environment.run_script([group.policy.notification_script, event, text])


def notify(
    state: State, group: Group, event: str, node: Node | None = None, detail: str = ""
) -> None:
    """Emit an event about `node`, by default the primary. `detail` is appended to its text."""
    text = describe(state, group, node or group.primary)
    emit(state, event, f"{text} {detail}" if detail else text, group)


def reconfigure_clients(state: State, group: Group, role: str, old: Address, new: Address) -> None:
    if script := group.policy.client_reconfig_script:
        addresses = (*state.words(old), *state.words(new))
        state.environment.run_script([script, group.name, role, "start", *addresses])


def describe(state: State, group: Group, node: Node) -> str:
    words = [group.kind_of(node), name_of(state, group, node), *state.words(node.address)]
    if node is not group.primary:
        words += ["@", group.name, *state.words(group.primary.address)]
    return " ".join(words)


def name_of(state: State, group: Group, node: Node) -> str:
    if node is group.primary:
        return group.name
    if isinstance(node, Peer):
        return node.endpoint.run_id
    host, port = state.words(node.address)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
