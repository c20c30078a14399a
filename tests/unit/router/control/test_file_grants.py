"""On a group's new machines, files withdraw what they used to give, and add no permission."""

from __future__ import annotations

import random

import pytest

from router.control.group.shared_config.users import RULES
from tests.support.soak import scaled
from tests.unit.router.control.test_shared_revocations import deploy, group, logins
from tests.unit.router.control.test_shared_state import FILE, Member, meet, settle

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def filed(rules, login="on >g"):
    return f"{FILE}user guest {login} {rules}\n"


def command(members, rules):
    members[1].set_user("guest", rules)
    settle(*members)


def load(members, text):
    """Run ACL LOAD on the first member. The others do not read their files."""
    loaded = Member("loaded", text).acl.lines()
    members[0].acl.load_file(b"\n".join(loaded))
    members[0].state.record_load()
    settle(*members)


def guests(members):
    return [one.state.facets(b"guest") for one in members]


def unfiled(members):
    files = [one.state.file_users for one in members]
    return {name for one in members for name in one.state.unfiled_users(files)}


def has(members, rules):
    """Whether every member gives the user these permissions, in whatever words."""
    expected = Member("expected", filed(rules)).state.facets(b"guest")
    return all(x.state._revoked._is_alike(x.state.facets(b"guest"), expected) for x in members)


EDITS = [  # the old files, the command, the new files, and the result
    ("~a ~b +get", "~c", "~a +get", "~a ~c +get"),
    ("~a ~b +get", "+set", "~a ~new +get +del", "~a +get +set"),
    ("~* +get", "+set", "~a:* %R~b +get", "~a:* %R~b +get +set"),
    ("~a:* +get", "~c", "~a:1:* +get", "~a:1:* ~c +get"),
    ("~a +get", "~c", "%R~a +get", "%R~a ~c +get"),
    ("%R~a +get", "%W~a", "+get", "%W~a +get"),
    ("%R~a* %W~ab* +incr", "~c", "~abc +incr", "~c +incr"),
    ("~a +get", "allkeys", "+get", "~* +get"),
    ("~* +get", "resetkeys ~a:* ~b", "~a:1 ~c +get", "~a:1 +get"),
    ("&a &b +publish", "&c", "&a &new +publish", "&a &c +publish"),
    ("&* +publish", "+get", "&a +publish", "&a +publish +get"),
    ("+get +del +flushall", "-flushall", "+get +flushall", "+get"),
    ("+@all", "-keys", "+@read", "+@read -keys"),
    ("+@all", "~c", "+@all -@dangerous", "~c +@all -@dangerous"),
    ("+@read +@write", "+ping +set", "+@read", "+@read +ping"),
    ("+config", "+get", "+config|get", "+config|get +get"),
    ("+select", "+get", "+select|0", "+select|0 +get"),
    ("+select|0 +select|1", "+select|2", "+select|0", "+select|0 +select|2"),
    ("+@all -shutdown +shardis", "~c", "+@all -shutdown", "~c +@all -shutdown"),
    ("+get (~a +set) (~b +del)", "(~c +set)", "+get (~a +set)", "+get (~a +set) (~c +set)"),
    ("(~a ~b +set)", "+get", "(~a ~new +set +del)", "+get (~a +set)"),
    ("+get (~a +set)", "clearselectors", "(~a +set)", ""),
    ("~a ~b +set", "+ping", "(~a +set)", "+ping (~a +set)"),
]


@pytest.mark.parametrize(("old", "rules", "new", "result"), EDITS)
def test_new_files_withdraw_only_what_the_old_ones_gave(old, rules, new, result):
    members = group(filed(old))
    command(members, rules)
    before = guests(members)
    deploy(members, filed(old), True)
    deploy(members, filed(new), True, only=members[1:])
    assert guests(members) == before
    deploy(members, filed(new), True, only=members[:1])
    assert has(members, result), guests(members)[0]
    assert unfiled(members) == {"guest"}
    withdrawn = guests(members)[0][RULES]
    deploy(members, filed(old), True)
    allows_more = members[0].state._revoked._allows_more
    assert not any(allows_more(RULES, one[RULES], withdrawn) for one in guests(members))


def test_the_result_has_the_words_of_the_files():
    members = group(filed("~* +@all"))
    command(members, "-keys")
    deploy(members, filed("~a +@read"), True)
    assert (
        members[0].acl.users[b"guest"].describe().endswith(b"~a resetchannels -@all +@read -keys")
    )


def test_members_with_different_files_lose_what_none_of_them_gives():
    members = group(FILE)
    for one in members:
        deploy(members, filed(f"~a ~b ~{one.file} +get"), True, only=[one])
    command(members, "+set")
    for one, keys in zip(members, ("~a", "~x", "~y"), strict=True):
        deploy(members, filed(f"{keys} +get"), True, only=[one])
    assert has(members, "~a ~b.conf +get +set")


@pytest.mark.parametrize("first", [FILE, filed("~a +get")], ids=["new user", "known user"])
@pytest.mark.parametrize("last", [FILE, filed("~a +get"), filed("~a +get", "off >g")])
def test_a_file_that_acl_load_has_read_stands_for_all(first, last):
    members, loaded = group(first), filed("~a ~b +get +flushall", "on >g >h")
    load(members, loaded)
    assert not unfiled(members)
    deploy(members, loaded, True, only=members[:1])
    deploy(members, last, True, only=members[1:])
    assert logins(members, password="h") == [True] * 3
    deploy(members, last, True, only=members[:1])
    assert guests(members) == guests([Member("d", last)]) * 3
    assert not unfiled(members)


@pytest.mark.parametrize("wipe", [False, True])
def test_one_outdated_file_undoes_no_rotation_by_acl_load(wipe):
    members = group(filed("+get"))
    load(members, filed("+get", "on >h"))
    deploy(members, filed("+get"), wipe, only=members[:1])
    assert (logins(members), logins(members, password="h")) == ([False] * 3, [True] * 3)


def test_a_password_goes_if_no_file_gives_the_user_any():
    members = group(filed("+get"))
    command(members, "+set")
    deploy(members, filed("+get", "on"), True)
    assert logins(members) == [False] * 3


@pytest.mark.parametrize("rules", ["-del", "resetkeys ~a", "clearselectors", "off"])
@pytest.mark.parametrize("is_saved", [False, True])
def test_a_template_that_no_member_has_read_undoes_no_revocation(rules, is_saved):
    members = group(FILE)
    command(members, f"on >g ~a ~b +get +del (~c +set) {rules}")
    for one in members * is_saved:
        one.rewrite()
    settle(*members)
    before = guests(members)
    deploy(members, filed("~a ~b +get +del (~c +set)"), True)
    assert guests(members) == before


def test_a_right_that_a_command_gives_again_needs_no_file():
    members = a, *_ = group(filed("~* +get +del"))
    a.set_user("guest", "-del resetkeys")
    meet(*members)
    for one in members:
        one.rewrite()
    command(members, "+del ~a")  # before the group has compared the files
    assert has(members, "~a +get +del")


def test_a_grant_that_only_some_members_had_saved_stays_and_is_reported():
    members = a, *_ = group(filed("+get"))
    command(members, "+set")
    a.rewrite()
    settle(*members)
    assert not unfiled(members)
    deploy(members, filed("+get"), True)
    assert has(members, "+get +set")
    assert unfiled(members) == {"guest"}


@pytest.mark.parametrize("record", ["", "7", "[[]]", '["+futurecommand"]'])
def test_an_unreadable_record_withdraws_nothing_and_is_replaced(record):
    members = group(filed("~a ~b +get"))
    command(members, "+set")
    members[0].state.ledger.put("granted guest", record)
    settle(*members)
    assert has(members, "~a ~b +get +set")
    deploy(members, filed("~a +get"), True)
    assert has(members, "~a +get +set")


WORDS = [
    *("~a*", "~ab", "%R~b", "%W~b", "%W~b*", "~c", "&a*", "&ab"),
    *("+get", "+set", "+@read", "+@write", "+@all", "-del", "-@write", "+select|0"),
]
CALLS = [
    *(f"{name} {key}" for name in ("GET", "DEL", "INCR") for key in ("a", "ab", "b", "c")),
    *("PUBLISH a m", "PUBLISH ab m", "SELECT 0", "SELECT 1", "SET ab v", "SET b v"),
]


@pytest.mark.parametrize("seed", range(scaled(6, 200)))
def test_new_machines_never_add_a_right_and_the_ledger_comes_to_rest(seed):
    def rules():
        root, other = (" ".join(rng.sample(WORDS, count)) for count in (6, 3))
        return root + f" ({other})" * rng.randrange(2)

    def allowed():
        return {x for x in CALLS if members[0].acl.permits(b"guest", x.encode().split())}

    rng = random.Random(seed)
    members = group(filed(rules()))
    command(members, rules())
    for _ in range(8):
        before, action = allowed(), rng.randrange(5)
        if action == 0:
            command(members, rules())
        elif action == 1:
            rng.choice(members).rewrite()
        else:
            deploy(members, filed(rules()), True, rng.sample(members, rng.choice([1, 3])))
            assert allowed() <= before
        settle(*members)
        digests = {x.state.ledger.digest for x in members}
        settle(*members)
        assert len(digests | {x.state.ledger.digest for x in members}) == 1
