"""In a group, a revocation stays whatever one file says, and files can revoke and roll back."""

from __future__ import annotations

import random

import pytest

from router.acl.rules import hashed
from router.control.group.shared_config import users
from tests.support.soak import scaled
from tests.unit.router.control.test_shared_state import FILE, Member, meet, roll, settle

pytestmark = pytest.mark.long

GUEST = FILE + "user guest on >g ~* +get +flushall\n"
WIPES = pytest.mark.parametrize("wipe", [False, True], ids=["kept volumes", "new volumes"])


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def group(text):
    members = [Member(name, text) for name in "abc"]
    settle(*members)
    return members


def deploy(members, text, wipe, only=None):
    for one in only or members:
        one.restart(text, wipe=wipe)
        settle(*members)


def logins(members, name="guest", password="g"):
    return [one.accepts(name, password) for one in members]


def flushers(members):
    return [
        one.accepts("guest", "g") and one.acl.permits(b"guest", [b"FLUSHALL"]) for one in members
    ]


REVOCATIONS = {
    "delete": (None, FILE),
    "off": ("off", GUEST.replace("guest on", "guest off")),
    "password": ("<g >h", GUEST.replace(">g", ">h")),
    "command": ("-flushall", GUEST.replace("+flushall", "-flushall")),
}


@WIPES
@pytest.mark.parametrize(
    ("kind", "outdated"),
    [(kind, count) for kind in REVOCATIONS for count in (1, 2 if kind == "password" else 3)],
)
def test_no_outdated_file_undoes_a_revocation_but_a_command_does(kind, outdated, wipe):
    members, (rules, edited) = group(GUEST), REVOCATIONS[kind]
    members[0].set_user("guest", rules) if rules else members[0].delete("guest")
    settle(*members)
    roll(members, edited)
    for one in members[-outdated:]:
        one.restart(GUEST, wipe=wipe)
        if wipe:
            meet(*members)
        assert not any(flushers(members))
        settle(*members)
        assert one.state.stale_users == ["guest"]
    members[-1].set_user("guest", "+set")  # grants nothing else along the way
    roll(members, None)
    assert not any(flushers(members))
    members[1].set_user("guest", "on >g ~* +flushall")
    settle(*members)
    roll(members, None)
    assert all(flushers(members))


@WIPES
@pytest.mark.parametrize("savers", [1, 2, 3])
@pytest.mark.parametrize("grant", ["user", "password", "command", "on"])
def test_files_reverse_a_saved_grant_unless_only_its_machines_were_replaced(grant, savers, wipe):
    text = REVOCATIONS[{"user": "delete", "on": "off"}.get(grant, grant)][1]
    members = group(text)
    members[1].set_user("guest", "on >g ~* +flushall")
    settle(*members)
    for one in members[:savers]:
        one.rewrite()
    settle(*members)
    assert all(flushers(members))
    deploy(members, text, wipe)
    assert flushers(members) == [wipe and savers < 3] * 3
    assert not any(one.state.overrides for one in members)


@WIPES
def test_a_user_that_has_left_all_files_stays_revoked(wipe):
    members = group(GUEST)
    deploy(members, FILE, wipe)
    deploy(members, GUEST, wipe, only=members[:2])
    assert logins(members) == [False] * 3
    deploy(members, GUEST.replace(">g", ">fresh"), wipe)
    deploy(members, GUEST, wipe, only=members[:1])
    assert (logins(members), logins(members, password="fresh")) == ([False] * 3, [True] * 3)


@WIPES
@pytest.mark.parametrize("is_confirmed", [False, True])
def test_all_files_restore_a_user_that_no_command_has_deleted(is_confirmed, wipe):
    members = group(GUEST)
    deploy(members, FILE, wipe)
    if is_confirmed:
        members[0].delete("guest")
        settle(*members)
    deploy(members, GUEST, wipe)
    assert logins(members) == [not is_confirmed] * 3


@WIPES
@pytest.mark.parametrize("history", ["none", "command", "ACL LOAD"])
def test_files_roll_a_password_back(history, wipe):
    members = a, *_ = group(GUEST)
    if history != "none":
        a.set_user("guest", "+set") if history == "command" else a.state.record_load()
        settle(*members)
    deploy(members, GUEST.replace(">g", ">h"), wipe)
    deploy(members, GUEST, wipe, only=[a])
    assert wipe or a.accepts("guest", "g")  # its probes need that for the rollout to go on
    deploy(members, GUEST, wipe, only=members[1:])
    assert (logins(members), logins(members, password="h")) == ([True] * 3, [False] * 3)


@WIPES
@pytest.mark.parametrize("is_saved", [False, True], ids=["edited in", "saved"])
def test_only_a_rollback_of_all_files_undoes_a_rotation_by_command(is_saved, wipe):
    members = a, *_ = group(FILE)
    a.set_user("default", "resetpass >new")
    a.set("masterauth", "new")
    settle(*members)
    for one in members:
        one.rewrite() if is_saved else one.restart(FILE.replace("old", "new"))
        settle(*members)
    for one in members:
        assert logins(members, "default", "old") == [False] * 3
        deploy(members, FILE, wipe, only=[one])
    expected = "new" if is_saved and wipe else "old"  # new machines alone undo no command
    for one in members:
        accepted = [x for x in ("", "old", "new") if one.accepts("default", x)]
        assert (accepted, one.state.login) == ([expected], ("", expected))


@pytest.mark.parametrize("broken", ["", FILE], ids=["empty", "without the user"])
def test_one_wrong_file_takes_no_user_from_the_other_members(broken):
    members = a, *_ = group(GUEST)
    deploy(members, broken, False, only=[a])
    assert logins(members) == [False, True, True]
    deploy(members, GUEST, False, only=[a])
    assert logins(members) == logins(members, "app", "a1") == [True] * 3


@pytest.mark.parametrize("is_empty", [False, True])
def test_removing_a_user_from_its_only_file_revokes_it_everywhere(is_empty, caplog):
    members = a, *_ = group(FILE)
    a.set_user("guest", "on >g")
    a.rewrite()
    saved = a.file.read_text()
    meet(*members)
    deploy(members, "masterauth old" if is_empty else FILE, False, only=[a])
    deploy(members, saved, False, only=[a])
    assert logins(members) == [is_empty] * 3
    assert ("files have changed user 'guest'" in caplog.text) != is_empty


@pytest.mark.parametrize("savers", ["a", "ab", "abc"])
def test_replacing_one_machine_keeps_a_user_that_a_command_created(savers):
    members = a, *_ = group(FILE)
    a.set_user("guest", "on >g ~* +flushall")
    settle(*members)
    for one in members[: len(savers)]:
        one.rewrite()
    settle(*members)
    deploy(members, FILE, True, only=[a])
    assert all(flushers(members))


@WIPES
@pytest.mark.parametrize("vital", ["admin", "masteruser"])
def test_files_delete_no_commands_user_that_the_group_depends_on(vital, wipe):
    members = a, *_ = group(FILE)
    if vital == "admin":
        a.set_user("guest", "on >g +@all")
        a.set_user("default", "-acl")
    else:
        a.set_user("guest", "on >old")
        a.set("masteruser", "guest")
    settle(*members)
    for one in members:
        one.rewrite()
    settle(*members)
    template = FILE + "masteruser guest" * (vital == "masteruser")
    deploy(members, template, wipe, only=members[1:])
    deploy(members, template, True, only=[a])
    assert a.accepts("guest", "g" if vital == "admin" else "old")


def test_new_machines_get_a_user_from_all_files_after_acl_load():
    members = group(FILE)
    members[0].state.record_load()
    settle(*members)
    deploy(members, GUEST, True)
    assert logins(members) == [True] * 3


def test_a_member_that_lacks_a_user_deletes_its_passwords_too():
    members = a, b, _ = group(GUEST)
    deploy(members, FILE, True, only=[b])
    b.delete("guest")
    deploy(members, GUEST, False, only=[a, b])
    assert logins(members) == [False] * 3


def test_an_old_volume_does_not_repeat_a_removal_after_a_new_grant():
    members = a, b, _ = group(GUEST)
    volume = a.state.encode()
    roll(members, FILE)
    b.set_user("guest", "on >g")
    settle(*members)
    a.state.encode = lambda: volume
    roll(members, None)
    assert logins(members) == [True] * 3


@WIPES
def test_a_user_that_a_command_creates_anew_needs_no_file(wipe):
    members = group(GUEST)
    deploy(members, FILE, wipe)
    members[0].set_user("guest", "on >g")
    settle(*members)
    deploy(members, FILE, wipe)
    assert logins(members) == [True] * 3


@pytest.mark.parametrize("edit", [GUEST + "user admin on >new", GUEST.replace(">g", ">g >new")])
def test_an_edit_of_one_member_can_be_undone_and_repeated(edit):
    """So a lost password can be recovered twice, and an aborted rollout can be retried."""
    members = a, *_ = group(GUEST)
    for _ in range(2):
        deploy(members, edit, False, only=[a])
        assert [x.accepts("admin", "new") or x.accepts("guest", "new") for x in members] == [
            1,
            0,
            0,
        ]
        deploy(members, GUEST, False, only=[a])


def test_files_can_still_grant_other_rights_after_a_revocation():
    members = group(GUEST)
    members[0].set_user("guest", "-flushall")
    settle(*members)
    roll(members, GUEST.replace("+flushall", "+set"))
    assert all(one.acl.permits(b"guest", [b"SET", b"k", b"v"]) for one in members)


def test_a_command_withdraws_the_rights_that_only_another_members_file_has():
    members = a, b, _ = group(FILE)
    a.set_user("guest", "on >g +flushall")
    settle(*members)
    b.rewrite()
    settle(*members)
    outdated = b.file.read_text()
    a.set_user("guest", "-flushall")
    settle(*members)
    b.rewrite()
    deploy(members, outdated, False, only=[b])
    assert not any(flushers(members))


@WIPES
def test_the_members_keep_a_login_whatever_their_files_say(wipe):
    members = a, *_ = group(FILE)
    a.set_user("default", ">new")
    a.set("masterauth", "new")
    settle(*members)
    a.rewrite()
    settle(*members)
    deploy(members, FILE, wipe, only=[a])  # the only file with the new password is lost
    assert logins(members[1:], "default", "new") == [True] * 2
    roll(members, FILE.replace("old", "new"))
    deploy(members, FILE.replace("old", "third"), wipe)
    deploy(members, None, wipe, only=[a])
    for one in members:
        accepted = [x for x in ("", "old", "new", "third") if one.accepts("default", x)]
        assert (accepted, one.state.login) == (["third"], ("", "third"))


def test_the_old_masteruser_works_until_it_has_left_all_files():
    old, new = (f"{FILE}masteruser {name}\nuser {name} on >old +@all\n" for name in ("r1", "r2"))
    members = group(old)
    deploy(members, new, False, only=members[:2])
    assert logins(members, "r1", "old") == [False, False, True]
    deploy(members, new, False, only=members[2:])
    deploy(members, old, False, only=members[2:])
    assert logins(members, "r1", "old") == [False] * 3


def test_the_members_can_log_in_to_each_other_to_roll_the_masteruser_back():
    old, new = (f"masteruser {x}\nmasterauth p\nuser {x} on >p +@all\n" for x in ("r1", "r2"))
    members = group(old + "user default off")
    deploy(members, new + "user default off", False)
    for one in members:
        one.restart(old + "user default off")
    assert all(any(map(b.state.accepts, a.state.logins())) for a in members for b in members)
    settle(*members)
    assert (logins(members, "r1", "p"), logins(members, "r2", "p")) == ([True] * 3, [False] * 3)
    assert {one.state.login for one in members} == {("r1", "p")}


@pytest.mark.parametrize(
    ("first", "second", "allows_more"),
    [
        ("+get", "+get +set", False),
        ("+@all", "+@all -keys", True),
        ("+get ~a", "+get ~*", False),
        ("+get ~*", "+get ~a", True),
        ("+get ~a", "+get %R~a", True),
        ("+get %R~a", "+get ~a ~b", False),
        ("+get ~a:b*", "+get ~a:*", False),
        ("+get ~a*", "+get ~a:*", True),
        ("+get ~[a]b", "+get ~[a*", True),
        ("+get ~a\\b", "+get ~a\\*", True),
        ("+@all -shutdown +shardis", "+@all -shutdown", True),
        ("&a", "&b", True),
        ("&a", "&*", False),
        ("+select|0", "+select", False),
        ("+select|0", "+select|1", True),
        ("+get (+set)", "+get", True),
        ("+get", "(+get)", False),
        ("+futurecommand", "+@all", True),
    ],
)
def test_rules_are_compared_by_what_they_allow(first, second, allows_more):
    one, other = (users.facets_of(["on", *x.split()])[users.RULES] for x in (first, second))
    assert Member("a").state._revoked._allows_more(users.RULES, one, other) == allows_more


@pytest.mark.parametrize("seed", range(scaled(6, 200)))
def test_a_password_that_a_command_revoked_never_returns_with_only_some_files(seed):
    rng, members = random.Random(seed), group(GUEST)
    texts, passwords, revoked = [FILE, GUEST], ["g"], set()
    for step in range(14):
        one, fresh = rng.choice(members), f"p{step}"
        passwords.append(fresh)
        shared = {x for x in passwords if all(logins(members, password=x))}
        match action := rng.randrange(7):
            case 0:
                one.set_user("guest", f"on {rng.choice(['', 'resetpass'])} >{fresh}")
            case 1:
                one.delete("guest")
            case 2:
                one.rewrite()
                texts.append(one.file.read_text())
            case 3:
                texts.append(GUEST.replace(">g", f">{fresh}"))
                deploy(members, texts[-1], rng.random() < 0.3)
            case _:
                deploy(members, rng.choice(texts), rng.random() < 0.3, rng.choice([[one], None]))
        settle(*members)
        accepted = {x: logins(members, password=x) for x in passwords}
        filed = set.intersection(*(set(x.state.file_users) for x in members))
        returned = {x for x in revoked if any(accepted[x])}
        keys = {users.key_of("guest", f"#{hashed(x.encode()).decode()}") for x in returned}
        assert keys <= filed, f"step {step}"
        revoked -= returned
        if action < 2:
            revoked |= {x for x in shared if not any(accepted[x])}
        digests = {x.state.ledger.digest for x in members}
        settle(*members)
        assert len(digests | {x.state.ledger.digest for x in members}) == 1
