"""Tests how the servers of a Sentinel group share their configuration, over a fake network."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from dataclasses import fields
from hashlib import sha1
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from persistence.files.layout import MEMBER_FILE, SHARED_FILE
from protocol.errors import CommandError
from protocol.version import SHARDIS_VERSION, TOO_OLD
from replication.election.identity import Identity
from router.acl.users import Acl
from router.command_line import read_command_line
from router.config.rewriter import REGENERATED
from router.control import configurator
from router.control.admin import Call
from router.control.commands.config import config_rewrite
from router.control.commands.sharing import script_load, shardis_share
from router.control.group.membership.queries import LoginError, QueryError
from router.control.group.shared_config import ledger, sharing
from router.control.group.shared_config.applier import Applier
from router.control.group.shared_config.record import Record
from router.control.group.shared_config.state import SharedState
from router.control.user_changes import UserChanges
from router.table import full_table

TABLE = full_table()
FILE = """
sentinel-group main
sentinel-addresses 127.0.0.1:9
sentinel-servers 127.0.0.1:1 127.0.0.1:2 127.0.0.1:3
min-replicas-to-write 1
requirepass old
masterauth old
"""
STRICT = FILE + "min-sync-replicas 1\n"
QUORUM = FILE + "shared-config-quorum yes\n"
CALLER = {"id": 1, "user": b"default"}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sharing, "CONFIG_DISK", AsyncMock())


class Member:
    def __init__(self, network, port, text=FILE):
        Path("member.conf").write_text(text)
        self.network, self.port, self.denies = network, port, False
        self.version = SHARDIS_VERSION
        self.config = read_command_line(["member.conf"])
        self.acl = Acl(self.config, TABLE)
        self.sharing = sharing.Sharing(self.config, self.acl)
        self.state, network[port] = self.sharing.state, self
        replication = MagicMock(primary=("?", 0), is_link_up=False)
        self.replication = replication
        replication.replicator.status.link.local_address = ""
        supervisor = SimpleNamespace(shards=[], client_holders=[], ask=AsyncMock(return_value=[]))
        applier = Applier(self.state, supervisor, AsyncMock(), self.configure)
        self.run_id = str(port)
        self.sharing.attach(applier, replication, self, list)

    async def configure(self, pairs):
        self.config.commit(self.config.prepare(pairs))

    async def is_announced(self, address):
        return address[1] == self.port

    async def call_as(self, address, login, *command):
        await asyncio.sleep(0)
        if (other := self.network.get(address[1])) is None:
            raise QueryError("timed out")
        if not other.state.accepts(login):
            raise LoginError
        if command[0] == "INFO":
            return f"run_id:{other.port}\r\nshared_config:ok\r\nshardis_version:{other.version}"
        if other.denies:
            raise QueryError("NOPERM")
        try:
            return await other.sharing.answer(command[3].encode(), 0)
        except CommandError as error:
            raise QueryError(error.message.decode()) from None

    def request(self, **fields):
        """Return a SHARDIS SHARE request from this server's group."""
        return json.dumps({"origin": self.sharing._origin(), **fields}).encode()

    async def meet(self):
        await self.sharing.peers.run_round(lambda _: False)

    async def set_user(self, name, rules):
        words = rules.encode().split()
        passwords = [word[1:] for word in words if word.startswith(b">")]
        async with self.sharing.change(CALLER, passwords=passwords):
            self.acl.set_user(name.encode(), words)
            self.state.record_users([name.encode()])

    async def delete(self, name):
        async with self.sharing.change(CALLER):
            self.acl.delete([name.encode()])
            self.state.record_users([name.encode()])


async def group(text=FILE):
    network = {}
    members = [Member(network, port, text) for port in (1, 2, 3)]
    for one in members:
        await one.meet()
    return network, *members


@pytest.mark.parametrize("text", [FILE, STRICT], ids=["loose", "strict"])
def test_the_old_password_cannot_change_the_group_through_a_member_that_missed_a_rotation(text):
    async def main():
        network, a, b, _ = await group(text)
        del network[3]
        await a.set_user("default", "resetpass >new")
        c = Member(network, 3, text)
        entries = {"user intruder exists": [1, "yes"]}
        await c.sharing.answer(c.request(entries=entries), 0)
        with pytest.raises(CommandError, match="NOREPLICAS"):
            await c.set_user("intruder", "on nopass")
        for one in a, c, a:
            await one.meet()
        for one in a, b, c:
            assert (list(one.acl.users), one.state.login) == ([b"default"], ("", "new"))

    asyncio.run(main())


@pytest.mark.parametrize("revoke", ["resetpass >other", "off", "-acl", None])
def test_a_change_is_refused_if_catching_up_revokes_its_caller(revoke):
    async def main():
        text = STRICT + "user admin on >leaked +@all"
        network, a, *_ = await group(text)
        del network[3]
        await (a.set_user("admin", revoke) if revoke else a.delete("admin"))
        c = Member(network, 3, text)
        with pytest.raises(CommandError, match="TRYAGAIN"):
            async with c.sharing.change({"id": 1, "user": b"admin"}):
                pass
        await c.set_user("app", "on")

    asyncio.run(main())


def test_a_group_that_has_disabled_its_masteruser_can_enable_it_again():
    async def main():
        _, a, b, c = await group(STRICT + "masteruser repl\nuser repl on >old +@all")
        await a.set_user("repl", "off")
        await b.set_user("repl", "on")
        for one in a, c:
            await one.meet()
            assert one.state.accepts(("repl", "old"))

    asyncio.run(main())


def test_by_default_a_startup_script_can_configure_the_first_member():
    async def main():
        network = {}
        a = Member(network, 1)
        await a.set_user("app", "on >pass")
        async with a.sharing.change(CALLER, ["hz"]):
            await a.configure([(b"hz", b"20")])
        b, c = Member(network, 2), Member(network, 3)
        for one in b, c, a:
            await one.meet()
        for one in a, b, c:
            assert (one.state.accepts(("app", "pass")), one.config["hz"]) == (True, 20)
        assert "drift" not in str(a.sharing.fields)

    asyncio.run(main())


@pytest.mark.parametrize("text", [QUORUM, STRICT], ids=["quorum", "strict"])
def test_a_member_that_is_cut_off_refuses_changes_unless_the_operator_insists(text):
    async def main():
        network, a, b, c = await group(text + "user app on >leaked")
        c.network = {}
        del network[3]
        await a.set_user("app", "resetpass >fresh")
        with pytest.raises(CommandError, match="shared-config-quorum no"):
            await c.set_user("app", ">leaked")
        with pytest.raises(CommandError, match="NOREPLICAS"):
            async with c.sharing.change(CALLER, ["maxmemory"]):
                pytest.fail("the setting was changed")
        with pytest.raises(CommandError) if text == STRICT else contextlib.nullcontext():
            async with c.sharing.change({"id": 1}, is_script=True):
                pass
        await c.configure([(b"shared-config-quorum", b"no")])
        await c.set_user("rescue", "on >rescue")
        assert ("shared-config-quorum is no" in str(c.sharing.fields)) == (text == STRICT)
        c.network, network[3] = network, c
        for one in c, a:
            await one.meet()
        for one in a, b, c:
            assert one.state.accepts(("rescue", "rescue"))
            assert not one.state.accepts(("app", "leaked"))

    asyncio.run(main())


def test_a_revocation_waits_for_a_silent_primary(monkeypatch):
    async def main():
        monkeypatch.setattr(sharing, "TICK_SECONDS", 0)
        lines = "primary-port 7\nmin-replicas-max-lag 3600\nuser app on >leaked"
        network, a, b, c = await group(FILE + lines)
        del network[1]
        async with b.sharing.change(CALLER, ["maxmemory"]):
            pass
        revoking = asyncio.ensure_future(b.delete("app"))
        for _ in range(10):
            await b.meet()
        assert not revoking.done()
        assert not c.state.accepts(("app", "leaked"))
        c.replication.primary = None
        await b.meet()
        await revoking
        assert a.state.accepts(("app", "leaked"))

    asyncio.run(main())


@pytest.mark.parametrize(
    ("name", "rules", "in_exec", "waits"),
    [
        ("new", "on >pass +get", False, False),
        ("app", ">second", False, False),
        ("app", "<leaked", False, True),
        ("app", "off", False, True),
        ("app", "-get", False, True),
        ("app", "<leaked", True, False),
    ],
)
def test_only_a_revocation_outside_exec_waits_for_a_silent_primary(
    monkeypatch, name, rules, in_exec, waits
):
    async def main():
        monkeypatch.setattr(sharing, "TICK_SECONDS", 0)
        monkeypatch.setitem(CALLER, "exec", in_exec)
        lines = "primary-port 7\nmin-replicas-max-lag 3600\nuser app on >leaked +@all"
        network, _, b, _ = await group(FILE + lines)
        del network[1]
        changing = asyncio.ensure_future(b.set_user(name, rules))
        for _ in range(10):
            await b.meet()
        assert changing.done() != waits
        b.replication.primary = None
        await changing

    asyncio.run(main())


def test_a_replica_brings_a_new_primary_up_to_date_before_it_follows():
    async def main():
        network, a, b, c = await group(FILE + "user app on >leaked")
        del network[3]
        await a.delete("app")
        network[3] = c
        del network[1]
        await b.sharing.meet_primary(("127.0.0.1", 3))
        assert not c.state.accepts(("app", "leaked"))

    asyncio.run(main())


def test_two_copies_are_needed_unless_all_others_deny_the_command():
    async def main():
        network, a, b, c = await group(STRICT)
        assert a.sharing.denial() is None
        c.denies = True
        await a.set_user("x", "on")
        assert "127.0.0.1:3 denies" in a.sharing.denial()
        del network[2]
        with pytest.raises(CommandError, match="NOREPLICAS"):
            await a.set_user("y", "on")
        assert "without a second copy" not in str(a.sharing.fields)
        network[2], b.denies = b, True
        await a.set_user("z", "on")
        assert "without a second copy" in str(a.sharing.fields)

    asyncio.run(main())


def test_deleted_users_are_remembered_until_every_member_knows(monkeypatch):
    async def main():
        monkeypatch.setattr(ledger, "DELETED_USERS_KEPT", 1)
        network, a, b, c = await group()
        await a.set_user("x", "on >p")
        del network[3]
        await a.delete("x")
        await a.set_user("y", "on >p")
        await a.delete("y")
        network[3] = c
        for one in c, a, a:
            await one.meet()
        for one in a, b, c:
            assert list(one.acl.users) == [b"default"]
            assert {key.split()[1] for key, _ in one.state.ledger.newest_first("user ")} == {"y"}

    asyncio.run(main())


@pytest.mark.parametrize(
    ("before", "after", "is_used"),
    [(":9", ":8", True), (":1 ", ":4 ", True), ("main", "other", False), ("0.1:", "0.2:", False)],
)
def test_the_stored_record_is_used_if_a_sentinel_or_a_server_is_the_same(before, after, is_used):
    state = Member({}, 1).state
    state.record_script("1", "return 1")
    Path(SHARED_FILE).write_text(state.encode())
    assert bool(Member({}, 1, FILE.replace(before, after)).state.scripts) == is_used


@pytest.mark.parametrize("has_peer", [False, True])
@pytest.mark.parametrize("change", [("main", "other"), ("0.1:", "0.2:")])
def test_a_group_that_has_moved_does_not_overwrite_its_record(monkeypatch, change, has_peer):
    network, text, state = {}, FILE.replace(*change), Member({}, 1).state
    if has_peer:
        Member(network, 2, text)
    state.record_settings(["hz"])
    Path(SHARED_FILE).write_text(state.encode())
    one = Member(network, 1, text)
    monkeypatch.setattr(sharing, "Queries", lambda *_: one)
    monkeypatch.setattr(sharing, "apply_diagnosis", list)
    with contextlib.nullcontext() if has_peer else pytest.raises(Exception, match="main at 127"):
        asyncio.run(one.sharing.open(is_upgrade=False))
    assert sharing.CONFIG_DISK.run.called == has_peer
    assert "set hz" not in one.state.ledger.entries


@pytest.mark.parametrize("has_position", [False, True])
def test_a_group_that_has_moved_does_not_drop_its_positions(monkeypatch, has_position):
    Path(SHARED_FILE).write_text(Member({}, 1).state.encode())
    if has_position:
        Path(MEMBER_FILE).touch()
    one = Member({}, 1, FILE.replace("0.1:", "0.2:"))
    monkeypatch.setattr(sharing, "Queries", lambda *_: one)
    monkeypatch.setattr(sharing, "apply_diagnosis", list)
    with pytest.raises(sharing.ForeignRecord) if has_position else contextlib.nullcontext():
        asyncio.run(one.sharing.open(is_upgrade=False))
    assert sharing.CONFIG_DISK.run.called != has_position


@pytest.mark.parametrize("damage", ["", "[" * 10**5, {"user x": ""}, {"set hz": 1}], ids=type)
def test_a_damaged_record_is_ignored(damage):
    state = Member({}, 1).state
    state.record_script("1", "return 1")
    stored = json.loads(state.encode()) | {"current": damage}
    Path(SHARED_FILE).write_text(damage if isinstance(damage, str) else json.dumps(stored))
    assert not Member({}, 1).state.scripts


def test_members_that_are_too_old_neither_confirm_a_change_nor_waive_the_quorum():
    async def main():
        network, a, b, c = await group(STRICT)
        del network[2], network[3]
        await a.meet()
        network |= {2: b, 3: c}
        b.version = c.version = "0.9.0"
        await a.meet()
        errors = [one.error for one in a.sharing.peers.others]
        assert errors == [f"it {TOO_OLD}"] * 2
        with pytest.raises(CommandError, match="NOREPLICAS"):
            await a.set_user("app", "on")
        b.version = SHARDIS_VERSION
        for one in a, b:
            await one.meet()
        await a.set_user("app", "on")
        assert b"app" in b.acl.users

    asyncio.run(main())


@pytest.mark.parametrize(
    "rules", ["-lmove -LMOVEM", "(+himport|set ~a)", "(~a +zmove)", "+lmovem|k"]
)
def test_a_rule_with_a_new_command_waits_until_all_members_know_it(monkeypatch, rules):
    async def main():
        _, a, _, _ = await group()
        users = UserChanges(MagicMock(), a.sharing)
        with monkeypatch.context() as patch:
            patch.setattr(sharing, "SHARDIS_VERSION", None)  # as 0.10.0 replies
            await a.meet()
            users.require_known_commands(b"-lmove ~lmovem >+lmovem () +@all".split())
            with pytest.raises(CommandError, match="runs another release"):
                users.require_known_commands(rules.encode().split())
        await a.meet()
        users.require_known_commands(rules.encode().split())

    asyncio.run(main())


def test_a_request_that_is_too_old_changes_nothing():
    one, entries = Member({}, 1), {"user intruder exists": [1, "yes"]}
    for request in json.dumps({"entries": entries}).encode(), one.request(digest="0"):
        with pytest.raises(CommandError, match="The sender is older than shardis"):
            asyncio.run(one.sharing.answer(request, 0))
    assert "user intruder exists" not in one.state.ledger.entries


@pytest.mark.parametrize("renamed", ["acl", "config"])
def test_after_a_rename_only_a_grant_by_name_allows_share(renamed):
    one = Member({}, 1, FILE + "user repl on >old +@all +shardis|share")
    one.config.lines["rename-command"] = [(renamed, ""), ("shardis", "other")]
    parts = one.config, one.acl, one.sharing
    args = [b"SHARDIS", b"SHARE", b"main", one.request()]
    with pytest.raises(CommandError, match="NOPERM"):
        asyncio.run(shardis_share(Call(CALLER, args, MagicMock()), *parts))
    asyncio.run(shardis_share(Call({"id": 1, "user": b"repl"}, args, reply := MagicMock()), *parts))
    assert json.loads(reply.bulk.call_args[0][0])["is_stored"]


@pytest.mark.parametrize("name", [b"sentinel-0123abcd-cmd", b"", b"admin", b"chart"])
def test_a_sentinels_rewrite_stores_the_role_and_keeps_an_operators_edits(monkeypatch, name):
    disk = SimpleNamespace(run=AsyncMock(side_effect=lambda job, *args: job(*args)))
    monkeypatch.setattr(configurator, "CONFIG_DISK", disk)
    one = Member({}, 1, FILE + "maxmemory 100mb\n" + REGENERATED * (name == b"chart"))
    Path(SHARED_FILE).write_text(one.state.encode())
    edited = FILE + "maxmemory 200mb\nuser rescue on >rescue\ndatabases 32\n"
    Path("member.conf").write_text(edited + "of-the-next-release yes\n")
    one.config.commit({"replicaof": "127.0.0.1 2"})
    parts = {field.name: MagicMock() for field in fields(configurator.Configurator)}
    parts |= {"config": one.config, "acl": one.acl, "users": UserChanges(None, one.sharing)}
    call = Call({"name": name}, [], MagicMock())
    asyncio.run(config_rewrite(call, configurator.Configurator(**parts)))
    text = Path("member.conf").read_text()
    assert "\nreplicaof 127.0.0.1 2\n" in text
    assert one.config.loaded["replicaof"] == "127.0.0.1 2"
    if name.startswith((b"sentinel-", b"chart")):
        assert text.startswith(edited + "of-the-next-release yes\n")
        restarted = Member({}, 1, text.replace("of-the-next-release yes", "")).state
        assert restarted.local["set maxmemory"].value == str(200 << 20)
        assert "user rescue" in restarted.local
    else:
        assert "maxmemory 100mb" in text


@pytest.mark.parametrize("fault", [None, "before", "during"])
def test_the_changes_of_an_exec_share_one_turn_and_one_write(monkeypatch, fault):
    async def main():
        monkeypatch.setitem(CALLER, "exec", True)
        _, a, b, c = await group(STRICT)
        first, write = a.sharing.peers.round, sharing.CONFIG_DISK.run
        write.reset_mock()
        if fault == "before":
            a.network = {}
        for number in range(20):
            with pytest.raises(CommandError) if fault == "before" else contextlib.nullcontext():
                await a.set_user(f"u{number}", "on >pass")
                async with a.sharing.change(CALLER, is_script=True):
                    a.state.record_script(str(number), f"return {number}")
        assert a.sharing.peers.round - first <= 2
        assert not write.called
        if fault == "during":
            a.network = {}
        error = await a.sharing.confirm_block(CALLER["id"])
        assert error == (sharing.EXEC_UNCONFIRMED if fault == "during" else b"")
        assert len(a.acl.users) == (1 if fault == "before" else 21)
        for one in b, c:
            assert (len(one.acl.users), len(one.state.scripts)) == ((1, 0) if fault else (21, 20))
        assert a.sharing._claims.own is None

    asyncio.run(main())


def test_a_change_encodes_only_its_own_entry_and_hashes_as_earlier_releases_do(monkeypatch):
    async def main():
        _, a, b, c = await group()
        a.state.record_script("1", 'return "é\udc80\n"')
        await a.set_user("app", "on >pass")
        monkeypatch.setattr(ledger, "_encode", encode := MagicMock(wraps=ledger._encode))
        async with a.sharing.change(CALLER, is_script=True):
            a.state.record_script("0", "return 0")
        assert [call.args[0] for call in encode.call_args_list] == ["script 0"] * 3
        a.state.record_flush()
        await a.set_user("app", "off")
        for one in a, b, c:
            entries = one.state.ledger.entries
            assert one.state.ledger.digest == ledger.fingerprint(entries)
            hashed = {key: (x.stamp, ledger.fingerprint(x.value)) for key, x in entries.items()}
            assert one.state.ledger.index() == hashed

    asyncio.run(main())


def test_a_known_script_goes_to_the_shards_only_if_one_may_lack_it():
    async def main():
        _, a, *_ = await group()
        shard = SimpleNamespace(index=0, epoch=1, ready=True)
        a.sharing._applier._supervisor.shards.append(shard)
        digest = sha1(b"return 1").hexdigest().encode()
        supervisor = MagicMock(ask=AsyncMock(return_value=[[(digest, b"")]]))

        async def asks():
            supervisor.ask.reset_mock()
            call = Call(CALLER, [b"SCRIPT", b"LOAD", b"return 1"], MagicMock())
            await script_load(call, supervisor, a.sharing)
            call.reply.bulk.assert_called_once_with(digest)
            return supervisor.ask.called

        assert [await asks(), await asks()] == [True, False]
        a.state.record_flush()
        assert [await asks(), await asks()] == [True, False]
        shard.epoch += 1
        assert await asks()

    asyncio.run(main())


def test_a_member_that_has_fetched_a_change_itself_applies_it_before_it_confirms(monkeypatch):
    async def main():
        monkeypatch.setattr(sharing, "APPLY_SECONDS_MAX", 3600)
        _, a, b, _ = await group()
        began, may_finish = asyncio.Event(), asyncio.Event()

        async def configure(pairs):
            began.set()
            await may_finish.wait()
            await b.configure(pairs)

        b.sharing._applier.configure = configure
        await a.configure([(b"hz", b"30")])
        a.state.record_settings(["hz"])
        fetching = asyncio.ensure_future(b.meet())
        await began.wait()
        sending = asyncio.ensure_future(a.meet())
        for _ in range(100):  # far more steps than an exchange takes
            await asyncio.sleep(0)
        assert not sending.done()
        may_finish.set()
        await asyncio.gather(fetching, sending)
        assert b.config["hz"] == 30

    asyncio.run(main())


@pytest.mark.parametrize(
    ("addresses", "identity", "is_member"),
    [
        ("x:9 y:9 z:9", Identity(), False),
        ("x:9 y:9 z:9", Identity("theirs", tuple("xyz")), False),
        ("c:9 y:9 z:9", Identity("theirs", tuple("cyz")), False),
        ("a:9 b:9 c:9", Identity("theirs", tuple("xyz")), False),
        ("A:9 B:9 new:9", Identity(), True),
        ("x:9 y:9 z:9", Identity("ours"), True),
        ("x:9 y:9 z:9", Identity("restored", tuple("ab")), True),
    ],
)
def test_nothing_is_shared_with_another_group_of_the_same_name(addresses, identity, is_member):
    async def main():
        network, a, b, _ = await group(STRICT + "sentinel-addresses a:9 b:9 c:9")
        a.sharing.identity = b.sharing.identity = lambda: Identity("ours", tuple("abc"))
        c = Member(network, 3, FILE + f"sentinel-addresses {addresses}")
        c.sharing.identity = lambda: identity
        await a.set_user("ours", "on")
        await c.set_user("theirs", "on")
        await a.meet()
        assert (b"theirs" in a.acl.users, b"ours" in c.acl.users) == (is_member, is_member)
        assert ("another group" not in str(a.sharing.fields)) == is_member
        del network[2]
        with contextlib.nullcontext() if is_member else pytest.raises(CommandError, match="few"):
            await a.set_user("ours", "off")

    asyncio.run(main())


def test_acl_load_on_one_member_makes_the_others_read_their_files():
    def deploy(*names):
        lines = (f"user {name} on >old +@all\n" for name in ("default", *names))
        Path("users.acl").write_text("".join(lines))

    async def main():
        deploy("former")
        _, a, b, _ = await group(FILE + "aclfile users.acl")
        deploy("removed", "revoked")
        async with a.sharing.change(CALLER):
            a.acl.load_file()
            a.state.record_load()
            deploy("removed", "revoked", "unloaded")
        await a.delete("revoked")
        deploy("former", "revoked", "unloaded")
        restarted = Acl(b.config, TABLE)
        SharedState(b.config, restarted, Record.decode(b.state.encode()), time.time).adopt_users()
        assert set(restarted.users) == {b"default", b"unloaded"}

    sharing.CONFIG_DISK.run.side_effect = lambda job, *args: None if args else job()
    asyncio.run(main())


def test_a_new_volume_does_not_spread_a_user_from_its_file():
    async def main():
        network, a, *_ = await group(FILE + "user app on >right")
        c = Member(network, 3, FILE + "user app on >wrong +@all")
        for one in c, c, a:
            await one.meet()
        with pytest.raises(CommandError, match="differs on all the other"):
            c.sharing.require_shared_user(b"app")
        a.sharing.require_shared_user(b"app")
        await a.set_user("app", "+ping")
        c.sharing.require_shared_user(b"app")

    asyncio.run(main())


@pytest.mark.parametrize("is_older", [False, True])
def test_a_user_that_is_in_no_file_any_more_is_revoked_once_every_member_says_so(is_older):
    async def follow_files(members):
        for one in 3 * members:
            await one.meet()
            one.sharing._follow_files()
            await one.sharing._apply(0)

    async def answer_as_0_10_0(data, caller):
        request = json.loads(data)
        request.pop("files", None)
        return await sharing.Sharing.answer(
            members[2].sharing, json.dumps(request).encode(), caller
        )

    async def main():
        network, *members[:] = await group(FILE + "user guest on >g")
        await members[0].set_user("guest", "+get")
        await follow_files(members)
        for port in 1, 2, 3:
            assert all(b"guest" in one.acl.users for one in members)
            members[port - 1] = Member(network, port)
            if port == 3 and is_older:
                members[2].sharing.answer = answer_as_0_10_0
                members[2].sharing._follow_files = bool
            await members[port - 1].meet()
            await follow_files(members)
        assert [b"guest" in one.acl.users for one in members] == [is_older] * 3

    members = []
    asyncio.run(main())
