"""Where no command applies, each member of a group follows its own files."""

from __future__ import annotations

import random

import pytest

from router.control.group.shared_config import users
from router.control.group.shared_config.ledger import REMOVED, Ledger
from tests.unit.router.control.test_shared_state import FILE, Member, meet, roll, settle

pytestmark = pytest.mark.long

GUEST = FILE + "user guest on >g\ntimeout 7\n"


@pytest.fixture
def members(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return [Member(name) for name in "abc"]


def replace_machines(members, text):
    for one in members:
        one.restart(text, wipe=True)
        settle(*members)


def guests(members):
    return {(one.accepts("guest", "g"), one.config["timeout"]) for one in members}


@pytest.mark.parametrize("command", ["none", "the same", "another", "ACL LOAD"])
def test_what_a_deployment_adds_goes_with_the_files(members, command):
    if command == "ACL LOAD":
        members[0].state.record_load()
    elif command != "none":
        members[0].set_user("guest", "on >g" if command == "the same" else "on >other")
        members[0].set("timeout", "7" if command == "the same" else "8")
    settle(*members)
    roll(members, GUEST)
    roll(members, GUEST)
    assert guests(members) == {(True, 7)}
    replace_machines(members, FILE)
    assert guests(members) == {(False, 0)}
    members[1].state.record_load()
    settle(*members)
    assert guests(members) == {(False, 0)}


def test_a_command_outlives_the_machines_unless_all_files_agree(members):
    members[0].set_user("guest", "on >g")
    members[0].set("timeout", "7")
    settle(*members)
    for one in members[:2]:
        one.restart(GUEST)
        settle(*members)
        assert not one.state.overrides
    replace_machines(members, FILE)
    assert guests(members) == {(True, 7)}


def test_a_revocation_stays_while_one_file_has_the_password(members):
    members[0].set_user("app", "<a1 >a2")
    settle(*members)
    for one, password in zip(members, ("a2", "a2", "a1"), strict=True):
        one.restart(FILE.replace("a1", password).replace("+get", "+set"))
    settle(*members)
    roll(members, None)
    assert {(x.accepts("app", "a1"), x.accepts("app", "a2")) for x in members} == {(False, True)}


def test_commands_after_a_retirement_start_from_the_files(members):
    a, b, _ = members
    a.set_user("app", ">a2")
    settle(*members)
    roll(members, FILE.replace("a1", "a3"))
    replace_machines(members, FILE.replace("a1", "a4 >a5"))
    a.set_user("app", "<a4")
    b.set_user("app", "+set")  # before it hears of the revocation
    settle(*members)
    for one in members:
        assert [n for n in range(1, 6) if one.accepts("app", f"a{n}")] == [5]


def test_a_retirement_hides_no_concurrent_command_whatever_the_clocks(members):
    a, b, _ = members
    a.skew = 10**6
    a.set_user("app", "+del")
    settle(*members)
    for one in members:
        one.restart(FILE.replace("+get", "+set >a2"))
    reply = b.state.view(), b.state.matching_files(a.state.local)
    b.set_user("app", "off")
    assert a.state.retire_agreed([reply])
    meet(*members)
    assert not any(one.accepts("app", "a1") for one in members)


def test_the_values_that_0_6_0_took_from_files_are_ignored(members):
    stored = Ledger(lambda: 0, {})
    stored.put("set timeout", "7")
    facets = Member("d", GUEST).state.facets(b"guest")
    users.record_change(stored, "guest", {}, {}, facets, REMOVED)
    members[0].state.merge(stored.entries)
    roll(members, FILE)
    assert guests(members) == {(False, 0)}


@pytest.mark.parametrize("seed", range(4))
def test_without_commands_and_revocations_a_member_is_what_its_file_says(members, seed):
    rng = random.Random(seed)
    texts = FILE, FILE + "timeout 7", FILE.replace("+get", "+set"), FILE.replace(" on ", " off ")
    views = {text: Member("d", text).state.view() for text in texts}
    for _ in range(8):
        text = rng.choice(texts)
        for one in rng.sample(members, rng.choice((1, 3, 3))):
            one.restart(text, wipe=rng.random() < 0.3)
            settle(*members)
            assert all(x.state.view() == views[x.file.read_text()] for x in members)


@pytest.mark.parametrize("is_rolling", [False, True])
@pytest.mark.parametrize("seed", range(6))
def test_without_commands_the_group_is_what_all_files_say(members, seed, is_rolling):
    rng = random.Random(seed)
    texts = FILE, GUEST, GUEST.replace("old", "new").replace(">g", ">h"), "hz 30"
    views = {text: Member("d", text).state.view() for text in texts}
    settle(*members)
    for _ in range(8):
        text = rng.choice(texts)
        for one in members:
            one.restart(text, wipe=is_rolling and rng.random() < 0.3)
            if is_rolling:
                settle(*members)
        settle(*members)
        assert [one.state.view() for one in members] == [views[text]] * 3
