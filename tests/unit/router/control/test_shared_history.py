"""Old volumes, old files and concurrent changes undo nothing in a group's shared configuration."""

from __future__ import annotations

import asyncio
import json
import random
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from protocol.errors import CommandError
from router.control.admin import Call
from router.control.commands import acl as commands
from router.control.group.membership.queries import QueryError
from router.control.group.shared_config import claims, local_values, sharing
from router.control.group.shared_config.record import Record
from tests.unit.router.control import test_shared_state, test_sharing
from tests.unit.router.control.test_shared_state import FILE, meet, roll, settle
from tests.unit.router.control.test_sharing import CALLER, STRICT, group

pytestmark = pytest.mark.long

COMMANDS = ["flushall", "flushdb", "keys", "sort", "swapdb", "lcs", "move", "copy", "dump"]
APP = "user app on >p ~* +@all\n"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sharing, "CONFIG_DISK", AsyncMock())


class Member(test_shared_state.Member):
    def restore(self, volume, **options):
        self.state.encode = lambda: volume
        self.restart(**options)


def grant(member):
    member.set("maxmemory", "1000000")
    member.set_user("app", "+flushall >temporary")
    member.set_user("guest", "on nopass")


def revoke(member):
    member.set("maxmemory", "0")
    member.set_user("app", "-flushall <temporary")
    member.delete("guest")


def check_revoked(*members):
    for one in members:
        assert one.config["maxmemory"] == 0
        assert not one.acl.permits(b"app", [b"FLUSHALL"])
        assert not (one.accepts("app", "temporary"))
        assert not (one.accepts("guest", ""))


@pytest.mark.parametrize("source", ["rewrite", "edit"])
def test_an_old_volume_rolls_nothing_back(source):
    a, b = Member("a"), Member("b")
    volume = b.state.encode()
    if source == "edit":
        text = FILE.replace("+get", "+@all >temporary") + "maxmemory 1mb\nuser guest on nopass"
        roll([a, b], text)
    else:
        grant(b)
        b.rewrite()
    meet(a, b)
    revoke(a)
    b.restore(volume)
    meet(a, b)
    b.restart()
    check_revoked(b)
    settle(a, b)
    check_revoked(a, b)
    b.restart(b.file.read_text() + "\nmaxmemory 5000000\n")
    meet(a, b)
    assert (a.config["maxmemory"], b.config["maxmemory"]) == (0, 5000000)


def test_an_old_rewritten_file_rolls_back_only_its_member():
    a, b = Member("a"), Member("b")
    grant(b)
    b.rewrite()
    old = b.file.read_text()
    revoke(b)
    b.rewrite()
    b.restart(old)
    settle(a, b)
    check_revoked(a)
    assert set(b.state.local) == {"set maxmemory", "user app", "user guest"}


def test_an_edit_of_a_rewritten_file_counts_and_so_does_reverting_it():
    a, b = Member("a"), Member("b")
    b.rewrite()
    text = b.file.read_text()
    for hz in 50, 20:
        roll([a, b], text.replace("hz 20", f"hz {hz}"))
        assert [(one.config["hz"], one.state.local) for one in (a, b)] == 2 * [(hz, {})]


def test_an_edit_loses_only_to_the_changes_that_its_member_has_missed(caplog):
    a, b = Member("a"), Member("b")
    a.set("timeout", "1")
    meet(a, b)
    a.set("hz", "30")
    b.restart(FILE + "hz 40\ntimeout 2\n")
    meet(a, b)
    settle(a, b)
    assert [(one.config["hz"], one.config["timeout"]) for one in (a, b)] == [(30, 1), (30, 2)]
    assert "replace the files' for hz" in caplog.text


@pytest.fixture
def pair(monkeypatch):
    """Two members with ACL files. The first has revoked a right, added a user and run ACL SAVE."""
    disk = SimpleNamespace(run=AsyncMock(side_effect=lambda job, *args: job(*args)))
    monkeypatch.setattr(commands, "CONFIG_DISK", disk)
    monkeypatch.setattr("router.acl.users.CONFIG_DISK", disk)
    for name in "ab":
        Path(f"{name}.acl").write_text(APP)
    a, b = (Member(name, f"aclfile {name}.acl") for name in "ab")
    a.set_user("app", "-flushall")
    a.set_user("new", "on >n")
    a.state.begin_writing()
    asyncio.run(a.acl.save_file())
    a.state.note_files()
    meet(a, b)
    return a, b


def load(member, text):
    Path(member.config["aclfile"]).write_text(text)
    call, changes = Call(CALLER, [], MagicMock()), MagicMock(send_users=AsyncMock())
    asyncio.run(commands.acl_load(call, member.config, member.acl, changes, member))


def restart(member, text):
    Path(member.config["aclfile"]).write_text(text)
    member.restart()


def save(member):
    member.state.begin_writing()
    asyncio.run(member.acl.save_file())
    member.state.note_files()


@pytest.mark.parametrize("edit", ["", "user extra on >e"])
def test_a_redeployed_acl_file_takes_only_its_missing_users_from_the_others(pair, edit):
    a, b = pair
    expected = [line for line in b.acl.lines() if not line.startswith(b"user new ")]
    restart(a, APP + edit)
    settle(a, b)
    assert (a.accepts("new", "n"), a.accepts("extra", "e")) == (False, bool(edit))
    assert b.acl.lines() == expected


def test_a_saved_user_that_is_deleted_from_every_file_is_gone(pair):
    for one in pair:
        save(one)
    earlier = Path("a.acl").read_text()
    pair[0].set_user("guest", "on >g")
    settle(*pair)
    for one in pair:
        save(one)
    assert all(one.accepts("guest", "g") for one in pair)
    for one in pair:
        restart(one, earlier)
        settle(*pair)
    assert [(one.accepts("guest", "g"), one.state.local) for one in pair] == 2 * [(False, {})]


@pytest.mark.parametrize("sender", [0, 1])
@pytest.mark.parametrize("local", ["", APP.replace(">p", ">p >q") + "user rescue on >r"])
def test_acl_load_means_exactly_its_file_on_every_member(pair, sender, local):
    Path("c.acl").write_text(APP)
    expected = Member("c", "aclfile c.acl").acl.lines()
    Path("c.acl").write_text(APP + "user from-the-start on >s")
    members = *pair, Member("c", "aclfile c.acl")
    pair[0].set_user("app", "<p >next")
    settle(*pair)
    restart(pair[1], local)
    load(members[sender], APP)
    for one in members:
        settle(*members)
        assert one.acl.lines() == expected
        one.restart()
        assert (one.acl.lines(), one.state.local) == (expected, {})
    restart(pair[1], APP + "user admin on >a")  # a lost password can still be recovered
    settle(*members)
    assert [one.accepts("admin", "a") for one in members] == [False, True, False]


def test_a_rewrite_that_an_included_file_overrides_undoes_nothing():
    Path("more.conf").write_text("maxmemory 4mb")
    a = Member("a", FILE + "include more.conf\n")
    a.set("maxmemory", "0")
    a.rewrite()
    a.restart()
    assert a.config["maxmemory"] == 0


@pytest.mark.parametrize("later_fields", [{}, {"checksum": "0"}], ids=["0.4.0", "0.5.0"])
def test_a_file_that_is_regenerated_for_an_upgrade_undoes_nothing(later_fields):
    a = Member("a")
    original = a.state.record.current
    a.set("hz", "30")
    a.rewrite()
    fields = json.loads(a.state.encode()) | {"at_start": original} | later_fields
    del fields["local"]
    stored = Record.decode(json.dumps(fields).encode(), is_regenerated=True)
    assert stored.entries == a.state.ledger.entries
    assert not local_values.after_reading(original, stored, a.state.ledger)


def delay(member, rng, unreachable=()):
    """Make a member's requests and their replies take a random number of event loop turns."""

    async def call_as(address, *request):
        for step in range(2):
            for _ in range(rng.randrange(30)):
                await asyncio.sleep(0)
            if address[1] in unreachable:
                raise QueryError("timed out")
            if not step:
                reply = await test_sharing.Member.call_as(member, address, *request)
        return reply

    member.call_as = call_as


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(("text", "is_split"), [(test_sharing.FILE, 0), (STRICT, 0), (STRICT, 1)])
def test_concurrent_changes_to_one_user_all_take_effect(text, is_split, seed):
    async def main():
        _, *members = await group(text + APP)
        rng = random.Random(seed)
        for one, other in zip(members, (2, 1, 0), strict=True):  # the third reaches both
            delay(one, rng, [other] * is_split)
        changers = zip(3 * members, COMMANDS, strict=True)
        await asyncio.gather(*(one.set_user("app", f"-{name}") for one, name in changers))
        for one in 2 * members:
            await one.meet()
        for one in members:
            assert {f"-{name}" for name in COMMANDS} <= set(one.acl.users[b"app"].definition())

    asyncio.run(main())


def test_a_member_that_dies_in_a_change_blocks_others_only_for_a_while(monkeypatch):
    async def main():
        network, a, b, c = await group(STRICT + APP)
        now = 0.0
        for one in b, c:
            one.sharing._claims._clock = lambda: now
        unfinished = a.sharing.change(CALLER)
        await unfinished.__aenter__()
        a.network = {}
        del network[1]
        monkeypatch.setattr(sharing, "TURN_SECONDS_MAX", 0)
        with pytest.raises(CommandError, match="TRYAGAIN Another member"):
            await b.set_user("app", "off")
        async with b.sharing.change(CALLER, ["min-sync-replicas"]):
            pass
        now += claims.CLAIM_SECONDS
        await b.set_user("app", "off")
        assert not c.state.accepts(("app", "p"))

    asyncio.run(main())


@pytest.mark.parametrize("bad", [[], {"a": "1"}, {"a": True}])
def test_a_malformed_claim_is_rejected(bad):
    member = test_sharing.Member({}, 1)
    with pytest.raises(CommandError, match="Invalid request"):
        asyncio.run(member.sharing.answer(member.request(claims=bad), 0))
