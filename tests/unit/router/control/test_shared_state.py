"""The settings, users and scripts that the servers of a Sentinel group keep in sync.

The servers are simulated in memory.
"""

from __future__ import annotations

import itertools
import random
from pathlib import Path

import pytest

from router.acl.rules import hashed
from router.acl.users import Acl
from router.command_line import read_command_line
from router.config import DIRECTIVES, Mark, scopes
from router.control.group.shared_config import ledger
from router.control.group.shared_config.ledger import Entry, Ledger, parse_entries
from router.control.group.shared_config.local_values import DEFAULTS
from router.control.group.shared_config.record import Record
from router.control.group.shared_config.state import SharedState
from router.table import full_table

pytestmark = pytest.mark.long

TABLE = full_table()
FILE = "requirepass old\nmasterauth old\nuser app on >a1 ~* +get\nhz 20\n"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Member:
    ticks = itertools.count(1000)

    def __init__(self, name, text=FILE, skew=0):
        self.file, self.skew, self.state = Path(f"{name}.conf"), skew, None
        self.restart(text)

    def restart(self, text=None, *, wipe=False):
        stored = Record.decode(self.state.encode()) if self.state and not wipe else None
        if text is not None:
            self.file.write_text(text)
        self.config = read_command_line([str(self.file)])
        self.acl = Acl(self.config, TABLE)
        self.state = SharedState(
            self.config,
            self.acl,
            stored,
            lambda: next(self.ticks) + self.skew,
        )
        self.apply()

    def apply(self):
        self.state.adopt_users()
        due = self.state.due_settings()
        self.config.commit(self.config.prepare([(a.encode(), b.encode()) for a, b in due.items()]))
        self.state.note_applied(due)

    def set_user(self, name, rules):
        shared = self.state.shared_rules(name.encode())
        self.acl.set_user(name.encode(), [*shared, *rules.encode().split()])
        self.state.record_users([name.encode()])

    def delete(self, name):
        self.acl.delete([name.encode()])
        self.state.record_users([name.encode()])

    def set(self, name, value):
        self.config.commit(self.config.prepare([(name.encode(), value.encode())]))
        self.state.record_login() if name in scopes.LOGIN else self.state.record_settings([name])

    def rewrite(self, *, crashes=False):
        self.state.begin_writing()
        self.config.rewrite(users=[line.decode() for line in self.acl.lines()])
        if not crashes:
            self.acl.mark_saved()
            self.state.note_files()

    def accepts(self, name, password):
        user = self.acl.users.get(name.encode())
        return bool(
            user and user.enabled and (user.nopass or hashed(password.encode()) in user.passwords)
        )


def meet(*members):
    for a, b in itertools.combinations(members, 2):
        entries, wants = a.state.ledger.compare(b.state.ledger.index())
        wanted = b.state.ledger.select(wants)
        for member, news in (b, entries), (a, wanted):
            member.state.merge(news)
            member.apply()


def settle(*members):
    """Exchange ledgers and views, as the whole group does periodically."""
    for one in members:
        meet(*members)
        others = [other.state for other in members if other is not one]
        views = [(x.view(), x.matching_files(one.state.local)) for x in others]
        if not one.state.retire_agreed(views):
            one.state.compare_files([x.file_users for x in others])
        one.apply()
    meet(*members)


def roll(members, text):
    for one in members:
        one.restart(text)
        settle(*members)


def test_every_directive_is_shared_or_local():
    mutable = {one.name for one in DIRECTIVES if Mark.IMMUTABLE not in one.marks}
    assert mutable - scopes.SHARED - scopes.LOCAL == set(), "mark their rows SHARED or LOCAL"
    assert mutable >= scopes.SHARED | scopes.LOCAL
    assert not scopes.SHARED & (scopes.LOCAL | scopes.COMPARED)
    assert scopes.OVERRIDES <= scopes.SHARED
    assert not [
        one for one in DIRECTIVES if one.name in scopes.SHARED and Mark.PROTECTED in one.marks
    ]


def test_every_shared_setting_survives_the_trip():
    a, b = Member("a"), Member("b")
    for name, text in DEFAULTS.items():
        a.set(name, text)
    a.set("save", "")
    a.set("notify-keyspace-events", "KEA")
    a.set("maxmemory-clients", "5%")
    a.set("client-output-buffer-limit", "pubsub 1mb 0 0")
    meet(a, b)
    assert {x: b.config[x] for x in DEFAULTS} == {x: a.config[x] for x in DEFAULTS}
    assert b.config["hz"] == 10


@pytest.mark.parametrize("revoke", ["<a1", "resetpass >a2", "off", "reset", None])
def test_a_later_change_on_a_stale_member_does_not_undo_a_revocation(revoke):
    a, b = Member("a"), Member("b", skew=10**6)
    a.set_user("app", revoke) if revoke else a.delete("app")
    b.set_user("app", "+set")
    meet(a, b)
    assert not a.accepts("app", "a1")
    assert a.state.view() == b.state.view()


def test_a_change_overrides_all_that_its_member_has_seen_whatever_the_clocks():
    a, b = Member("a", skew=10**6), Member("b")
    a.set("hz", "30")
    meet(a, b)
    b.set("hz", "40")
    meet(a, b)
    assert a.config["hz"] == 40


def test_files_that_disagree_stay_in_effect_until_the_first_change():
    a, b = Member("a"), Member("b", FILE.replace("20", "25").replace("a1", "other") + "user x on")
    meet(a, b)
    assert {key for key, _ in b.state.view().items() - a.state.view().items()} == {
        *("set hz", "user app", "user x")
    }
    a.set("hz", "20")
    a.set_user("app", "on")
    a.delete("x")
    meet(a, b)
    assert a.state.view() == b.state.view()
    assert not b.accepts("app", "other")


@pytest.mark.parametrize("rewrites", ["no", "yes", "crashes"])
def test_an_unchanged_file_changes_nothing(rewrites):
    a, b = Member("a"), Member("b")
    a.set_user("app", "<a1 >a2")
    a.set_user("new", "on >n")
    a.set("hz", "30")
    if rewrites != "no":
        a.rewrite(crashes=rewrites == "crashes")
    meet(a, b)
    b.set_user("app", "<a2 >a3")
    b.set("hz", "40")
    a.restart()
    assert (a.config["hz"], a.accepts("app", "a1")) == (30, False)
    meet(a, b)
    assert [x for x in ("a1", "a2", "a3") if a.accepts("app", x)] == ["a3"]
    assert (a.config["hz"], a.accepts("new", "n")) == (40, True)
    assert a.state.stale_users == ["app"]


def test_an_edit_changes_only_what_was_edited_and_ends_once_every_member_has_it():
    members = a, b, c = [Member(name) for name in "abc"]
    a.set_user("app", "<a1 >a2")
    a.set("hz", "30")
    a.set("timeout", "7")
    settle(*members)
    edited = FILE.replace("+get", "+get +set").replace("20", "50") + "user new on >n\n"
    before = c.state.view(), c.state.ledger.digest
    for one in a, a, b:
        one.restart(edited)
        settle(*members)
        assert (one.config["hz"], one.accepts("new", "n")) == (50, True)
        assert (c.state.view(), c.state.ledger.digest) == before
    c.restart(edited)
    settle(*members)
    assert not any(one.state.local for one in members)
    b.restart(FILE, wipe=True)
    settle(*members)
    assert (b.config["hz"], b.config["timeout"], b.accepts("new", "n")) == (20, 7, False)
    assert b.acl.permits(b"app", [b"SET", b"k", b"v"])
    assert (b.accepts("app", "a1"), b.accepts("app", "a2")) == (False, True)
    b.restart(edited)
    roll(members, edited.replace("user new on >n\n", "").replace("hz 50", ""))
    assert [(x.config["hz"], b"new" in x.acl.users, x.state.overrides) for x in members] == 3 * [
        (10, False, [])
    ]


@pytest.mark.parametrize("rewrites", [False, True])
@pytest.mark.parametrize("sender", [0, 1])
def test_a_command_ends_a_local_value_without_spreading_it(sender, rewrites):
    members = a, b = Member("a"), Member("b")
    expected = b.state.view()
    a.restart(FILE.replace("+get", "+@all >extra").replace("20", "50") + "user new on >n\n")
    if rewrites:
        a.rewrite()
    settle(a, b)
    assert (a.accepts("app", "extra"), b.state.view()) == (True, expected)
    members[sender].set_user("app", "on")  # none of these changes the group's value
    members[sender].delete("new")
    members[sender].set("hz", "20")
    for _ in range(2):
        settle(a, b)
        assert a.state.view() == b.state.view() == expected
        a.restart()


def test_reverting_an_edit_leaves_no_difference():
    a = Member("a")
    a.restart(FILE.replace("a1", "typo") + "maxmemory 4mb")
    assert set(a.state.local) == {"user app", "set maxmemory"}
    a.restart(FILE)
    assert not a.state.local


@pytest.mark.parametrize("then", ["nothing", "rewrite", "set masterauth"])
def test_an_edit_that_revokes_masterauth_stays_local(then):
    a, b = Member("a"), Member("b")
    a.restart(FILE.replace("requirepass old", "requirepass new"))
    a.set("hz", "30")
    if then == "rewrite":
        a.rewrite()
    elif then == "set masterauth":
        a.set("masterauth", "new")
    meet(a, b)
    assert (a.accepts("default", "new"), b.config["hz"]) == (True, 30)
    assert b.accepts("default", b.config["masterauth"])
    assert not b.accepts("default", "new")


def test_a_user_that_an_edit_recreates_has_only_the_passwords_in_the_file():
    a, b = Member("a"), Member("b")
    a.set_user("x", "on >leaked")
    b.delete("x")
    meet(a, b)
    b.restart(FILE + "user x on >fresh")
    assert (b.accepts("x", "leaked"), b.accepts("x", "fresh")) == (False, True)


def test_a_deleted_user_in_the_file_of_another_member_is_never_forgotten(monkeypatch):
    monkeypatch.setattr(ledger, "DELETED_USERS_MAX", 1)
    a, b = Member("a"), Member("b")
    b.set_user("x", "on >p")
    b.rewrite()
    for name in "xy":
        a.set_user(name, "on >p")
        meet(a, b)
        a.delete(name)
        meet(a, b)
        meet(a, b)
    b.restart()
    assert not b.accepts("x", "p")


def test_a_rewritten_file_can_be_edited_back():
    a = Member("a")
    a.set("hz", "30")
    a.set_user("new", "on >n")
    a.rewrite()
    lines = a.file.read_text().replace("hz 30", "hz 20").splitlines(keepends=True)
    a.restart("".join(line for line in lines if not line.startswith("user new")))
    assert (a.config["hz"], a.accepts("new", "n")) == (20, False)


@pytest.mark.parametrize("rollback", [FILE, "hz 20"])
def test_a_revoked_password_returns_to_the_group_only_with_every_members_file(rollback):
    members = a, b = Member("a"), Member("b")
    roll(members, FILE.replace("old", "new"))
    a.restart(rollback)
    settle(a, b)
    assert a.accepts("default", "old")
    assert (b.accepts("default", "old"), b.accepts("default", "new")) == (False, True)
    assert (b.config["requirepass"], b.config["masterauth"]) == ("new", "new")
    assert ("", "new") in a.state.logins()
    roll(members, rollback)
    for one in members:
        assert (one.accepts("default", "old"), one.state.local) == (True, {})
        assert one.state.accepts(one.state.login)


def test_a_login_that_the_users_reject_stays_local():
    a, b = Member("a"), Member("b")
    a.set("masterauth", "typo")
    meet(a, b)
    assert (a.config["masterauth"], b.config["masterauth"]) == ("typo", "old")


def test_a_revocation_applies_even_if_the_permissions_are_of_a_newer_version():
    a, b = Member("a"), Member("b")
    a.set_user("app", "<a1")
    a.state.ledger.put("user app rules", '["+futurecommand"]')
    meet(a, b)
    assert not b.accepts("app", "a1")
    assert b.acl.permits(b"app", [b"GET", b"k"])


def test_names_and_patterns_may_be_binary():
    a, b = Member("a"), Member("b")
    a.acl.set_user(b'\xff"', [b"on", b">\0 \xfe", b"~\xfd#", b"(%R~a &b +get)"])
    a.state.record_users([b'\xff"'])
    a.restart()
    meet(a, b)
    assert b.acl.lines() == a.acl.lines()
    assert len(b.acl.users) == 3


@pytest.mark.parametrize("seed", range(8))
def test_members_converge_and_no_revoked_password_returns(seed):
    rng = random.Random(seed)
    members = [Member(name, skew=rng.randrange(-500, 500)) for name in "abc"]
    granted, revoked = {"a1"}, set()
    for step in range(40):
        one, other = rng.sample(members, 2)
        before = {x for x in granted if one.accepts("app", x)}
        match rng.randrange(8):
            case 0 | 1:
                granted.add(f"p{step}")
                one.set_user("app", f"on {rng.choice(['', 'resetpass'])} >p{step}")
            case 2:
                one.delete("app")
            case 3:
                one.set_user("app", rng.choice(["+set", "-set"]))
                one.set("hz", str(step + 1))
            case 4:
                one.rewrite(crashes=rng.random() < 0.5)
                one.restart()
            case 5:
                meet(one, other)
                one.restart(FILE, wipe=True)
                meet(one, other)
                continue
            case _:
                meet(one, other)
                continue
        revoked |= {x for x in before if not one.accepts("app", x)}
    meet(*members)
    assert members[0].state.view() == members[1].state.view() == members[2].state.view()
    assert revoked
    assert not [x for x in revoked if members[0].accepts("app", x)]


def test_a_flush_removes_earlier_scripts_and_the_limits_drop_the_oldest(monkeypatch):
    monkeypatch.setattr(ledger, "SCRIPTS_MAX", 2)
    monkeypatch.setattr(ledger, "SCRIPT_CHARACTERS_MAX", 10)
    a, b = Member("a"), Member("b")
    a.state.record_script("1", "x")
    b.state.record_flush()
    meet(a, b)
    assert (a.state.scripts, a.state.due.flush) == ({}, True)
    for name, text in ("2", "x"), ("3", "x" * 9), ("4", "x"), ("5", "x" * 11):
        a.state.record_script(name, text)
    meet(a, b)
    assert list(b.state.scripts) == ["script 4", "script 3"]


def test_only_deleted_users_that_are_in_no_file_are_forgotten(monkeypatch):
    monkeypatch.setattr(ledger, "DELETED_USERS_MAX", 1)
    a = Member("a")
    a.delete("app")
    for name in "xy":
        a.set_user(name, "on >p")
        a.delete(name)
    assert {key.split()[1] for key, _ in a.state.ledger.newest_first("user ")} == {"app", "y"}


def test_a_tie_goes_to_the_revocation():
    granted, revoked = {"user a #1": Entry(5, "yes")}, {"user a #1": Entry(5, ledger.REMOVED)}
    one = Ledger(float, granted)
    assert one.compare(Ledger(float, revoked).index()) == (granted, ["user a #1"])
    one.merge(revoked)
    one.merge(granted)
    assert one.entries == revoked


@pytest.mark.parametrize("bad", [[], {"k": 1}, {"k": [-1, ""]}, {"k": [1, 2]}, {"user a": [1, ""]}])
def test_malformed_entries_are_rejected(bad):
    with pytest.raises(ValueError, match="invalid"):
        parse_entries(bad)


def test_replacing_a_password_in_all_files_revokes_the_one_that_a_command_set():
    members = [Member(name) for name in "abc"]
    members[0].set_user("app", "resetpass >a2")
    settle(*members)
    roll(members, FILE.replace(">a1", ">a3"))
    for one in members:
        assert [word for word in ("a1", "a2", "a3") if one.accepts("app", word)] == ["a3"]


RIVALS = [
    (("maxmemory-policy", "allkeys-lru"), ("cache-databases", "allkeys-lru 1")),
    (("replica-read-only", "no"), ("min-sync-replicas", "1")),
    (("maxmemory", "4000000000"), ("maxmemory-auto", "yes")),
]


@pytest.mark.parametrize(("command", "edit"), [*RIVALS, *(pair[::-1] for pair in RIVALS)])
def test_an_edit_retires_the_command_that_would_contradict_it(command, edit):
    members = [Member(name) for name in "abc"]
    members[0].set(*command)
    settle(*members)
    roll(members, f"{FILE}{' '.join(edit)}\n")
    for one in members:
        one.restart()
        assert one.state.setting(edit[0]) == edit[1]
        assert one.state.setting(command[0]) == DEFAULTS[command[0]]
        assert not one.state.overrides


def test_an_edit_does_not_revive_the_other_directives_old_line():
    old = f"{FILE}maxmemory 100000000\n"
    members = [Member(name, old) for name in "abc"]
    members[0].set("maxmemory", "500000000")
    settle(*members)
    roll(members, f"{old}maxmemory-auto yes\n")
    assert {one.state.setting("maxmemory") for one in members} == {"500000000"}


def test_an_edit_keeps_the_command_that_it_makes_room_for():
    members = [Member(name, f"{FILE}maxmemory-policy allkeys-lru\n") for name in "abc"]
    members[0].set("maxmemory-policy", "noeviction")
    members[0].set("cache-databases", "allkeys-lru 1")
    settle(*members)
    roll(members, FILE)
    assert {one.state.setting("cache-databases") for one in members} == {"allkeys-lru 1"}
