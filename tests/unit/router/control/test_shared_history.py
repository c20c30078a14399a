"""Old volumes, old files and concurrent changes undo nothing in a group's shared configuration."""

from __future__ import annotations

import asyncio
import json
import random
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from protocol.errors import CommandError
from router.config.rewriter import checksum_in
from router.control.admin import Call
from router.control.commands import acl as commands
from router.control.group.membership.queries import QueryError
from router.control.group.shared_config import claims, sharing
from router.control.group.shared_config.record import Record
from tests.unit.router.control import test_shared_state, test_sharing
from tests.unit.router.control.test_shared_state import FILE, meet
from tests.unit.router.control.test_sharing import CALLER, STRICT, group

COMMANDS = ["flushall", "flushdb", "keys", "sort", "swapdb", "lcs", "move", "copy", "dump"]
APP = "user app on >p ~* +@all\n"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sharing, "CONFIG_DISK", AsyncMock())


class Member(test_shared_state.Member):
    def restart(self, text=None, **options):
        text = self.file.read_text() if text is None else text
        state = partial(test_shared_state.SharedState, checksum=checksum_in(text))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(test_shared_state, "SharedState", state)
            super().restart(text, **options)

    def rewrite(self, *, is_older=False):
        self.state.begin_writing()
        checksum = "" if is_older else self.state.sign_rewrite()
        self.config.rewrite(False, [line.decode() for line in self.acl.lines()], checksum)
        self.acl.mark_saved()
        self.state.note_files()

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


@pytest.mark.parametrize("joins_first", [False, True])
@pytest.mark.parametrize("source", ["rewrite", "older rewrite", "edit"])
def test_an_old_volume_rolls_nothing_back(source, joins_first):
    a, b = Member("a"), Member("b")
    volume = b.state.encode()
    if source == "edit":
        b.restart(FILE.replace("+get", "+@all >temporary") + "maxmemory 1mb\nuser guest on nopass")
    else:
        grant(b)
        b.rewrite(is_older=source != "rewrite")
    meet(a, b)
    revoke(a)
    b.restore(volume, joins=joins_first)
    meet(a, b)
    b.restart(joins=False)  # its volume is now up to date, but has not seen the file
    check_revoked(b)
    b.state.commit_edits()
    meet(a, b)
    check_revoked(a, b)
    b.restart(b.file.read_text() + "\nmaxmemory 5000000\n")
    meet(a, b)
    assert a.config["maxmemory"] == 5000000


def test_an_old_rewritten_file_rolls_nothing_back():
    a, b = Member("a"), Member("b")
    grant(b)
    b.rewrite()
    old = b.file.read_text()
    revoke(b)
    b.rewrite()
    assert b.file.read_text().count("# Checksum") == 1
    b.restart(old)
    meet(a, b)
    check_revoked(a, b)


def test_an_edit_of_a_rewritten_file_counts_and_so_does_reverting_it():
    a, b = Member("a"), Member("b")
    b.rewrite()
    text = b.file.read_text()
    for hz in 50, 20:
        b.restart(text.replace("hz 20", f"hz {hz}"))
        meet(a, b)
        assert a.config["hz"] == hz


def test_an_edit_loses_only_to_the_changes_that_its_member_has_missed(caplog):
    a, b = Member("a"), Member("b")
    a.set("timeout", "1")
    meet(a, b)
    a.set("hz", "30")
    b.restart(FILE + "hz 40\ntimeout 2\n", joins=False)
    meet(a, b)
    b.state.commit_edits()
    meet(a, b)
    assert [(one.config["hz"], one.config["timeout"]) for one in (a, b)] == [(30, 2)] * 2
    assert "Ignoring the config files' values of hz:" in caplog.text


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
    call, changes = Call(CALLER, [], MagicMock()), MagicMock(publish_users=AsyncMock())
    asyncio.run(commands.acl_load(call, member.config, member.acl, changes, member))
    member.state.record_users(member.acl.users)


def restart(member, text):
    Path(member.config["aclfile"]).write_text(text)
    member.restart()


@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("edit", ["", "user extra on >e"])
def test_a_redeployed_acl_file_rolls_nothing_back(pair, edit, restarts):
    a, b = pair
    for _ in range(restarts):
        a.restart()
    restart(a, APP + edit)
    meet(a, b)
    assert not b.acl.permits(b"app", [b"FLUSHALL"])
    assert (b.accepts("new", "n"), b.accepts("extra", "e")) == (True, bool(edit))


@pytest.mark.parametrize("order", [[0], [1], [0, 2], [1, 0, 1]])
def test_a_restored_acl_save_rolls_nothing_back(pair, order):
    a, b = pair
    copies = []
    for command in "flushdb", "keys", "debug":
        a.state.begin_writing()
        asyncio.run(a.acl.save_file())
        a.state.note_files()
        copies.append(Path("a.acl").read_text())
        a.set_user("app", f"-{command}")
    expected = a.acl.users[b"app"].definition()
    for index in order:
        restart(a, copies[index])
        meet(a, b)
        assert [one.acl.users[b"app"].definition() for one in pair] == 2 * [expected]


@pytest.mark.parametrize("text", [APP + "user new on >n", APP.replace("@all", "@all -flushall")])
def test_acl_load_refuses_a_file_that_has_missed_a_change(pair, text):
    for one in pair:
        with pytest.raises(CommandError, match="lacks a change"):
            load(one, text)


@pytest.mark.parametrize("apply", [load, restart])
def test_a_saved_acl_file_can_be_edited_back(pair, apply):
    a, b = pair
    a.set_user("new", ">unsaved")
    apply(a, Path("a.acl").read_text().replace(" -flushall", "").partition("user new")[0])
    meet(a, b)
    assert b.acl.permits(b"app", [b"FLUSHALL"])
    assert b"new" not in b.acl.users


@pytest.mark.parametrize("apply", [load, restart])
def test_a_loaded_edit_can_be_reverted(pair, apply):
    a, b = pair
    load(b, APP.replace("@all", "get") + "user new on >n")
    apply(b, APP)
    meet(a, b)
    assert b"new" not in a.acl.users


def save(member):
    member.state.begin_writing()
    asyncio.run(member.acl.save_file())
    member.state.note_files()


@pytest.mark.parametrize("rewrites", [False, True])
@pytest.mark.parametrize("second", [load, restart])
@pytest.mark.parametrize("first", [load, restart])
def test_an_acl_file_that_is_deployed_to_all_members_applies_once(pair, first, second, rewrites):
    a, b = pair
    text = "user app on >p ~* +get +flushall\nuser new on >n\nuser guest on >g"
    first(a, text)
    a.set_user("app", "-flushall")
    a.set_user("guest", "off")
    meet(a, b)
    if rewrites:
        b.state.begin_writing()
        b.config.rewrite(False, [], b.state.sign_rewrite())
        b.state.note_files()
    if second is load:
        with pytest.raises(CommandError, match="lacks a change"):
            load(b, text)
    restart(b, text)
    meet(a, b)
    for one in pair:
        assert not one.acl.permits(b"app", [b"FLUSHALL"])
        assert not one.accepts("guest", "g")


def test_acl_save_does_not_repeat_an_edit_of_the_config_file(pair):
    a, b = pair
    a.restart("aclfile a.acl\nhz 20")
    a.set("hz", "30")
    meet(a, b)
    save(b)
    b.restart("aclfile b.acl\nhz 20")
    meet(a, b)
    assert a.config["hz"] == b.config["hz"] == 30


def test_acl_load_refuses_an_earlier_acl_save(pair):
    a, _ = pair
    old = Path("a.acl").read_text()
    a.set_user("app", "-keys")
    save(a)
    with pytest.raises(CommandError, match="lacks a change"):
        load(a, old)


def test_the_record_of_an_older_release_opens():
    a = Member("a")
    a.set("hz", "30")
    fields = json.loads(a.state.encode())
    del fields["edited_at"], fields["checksum"], fields["old_acl_files"], fields["acl_as_of"]
    assert Record.decode(json.dumps(fields).encode()).entries == a.state.ledger.entries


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
        asyncio.run(member.sharing.answer(json.dumps({"claims": bad}).encode(), 0))
