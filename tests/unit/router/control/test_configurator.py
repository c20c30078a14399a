"""CONFIG SET reaches the components in an order that protects the AOF, whichever step fails."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import fields
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from actors.system.disk_queue import DATA_DISK
from persistence.files.ownership import DirectoryInUse
from router.common.listeners import ListenError
from router.config import Config, SetError, set_failed
from router.control.auto_maxmemory import AutoMaxmemory
from router.control.config_order import certificates_order, config_set_order
from router.control.configurator import Configurator
from router.control.durability.errors import SaveError
from router.control.lifecycle.endpoint import Endpoint
from router.control.maintenance.scheduler import Scheduler
from router.control.settings import RouterSettings
from router.control.topology.resizing.resizer import ResizeError
from router.control.topology.retry import MoveError
from router.control.user_changes import UserChanges
from sessions.net.tls_context import TlsError

START = """
enable-protected-configs yes
shards 2
io-workers 1
maxclients 10
"""


class Router:
    """The router's components as mocks, which list their calls in `events` and fail on demand."""

    def __init__(self, monkeypatch, tmp_path, appendonly):
        monkeypatch.chdir(tmp_path)  # also undoes CONFIG SET dir
        (tmp_path / "new").mkdir()
        self.events, self.failures, self.broadcasts = [], {}, []
        self.needs_logs = False
        config = self.config = Config()
        config.load(f"{START}appendonly {appendonly}")
        commit = Config.commit

        def store(config, changes):
            self.step("store")()
            commit(config, changes)

        monkeypatch.setattr(Config, "commit", store)
        monkeypatch.setattr(type(DATA_DISK), "drain", self.awaited("drain"))
        supervisor = MagicMock(is_loading=False, shards=[Mock(), Mock()])
        supervisor.workers = [Mock(leaving=True, is_stuck=False)]
        supervisor.settlement.await_outcomes = self.awaited("await outcomes")
        supervisor.settlement.needs_logs = lambda: self.step("needs logs?")() or self.needs_logs
        supervisor.hand_listeners = self.awaited("hand over sockets")
        supervisor.keep = self.awaited("resize workers")
        supervisor.ask = AsyncMock(side_effect=lambda _, order, **__: self.step(order["op"])())
        scheduler = Scheduler()
        scheduler.wait_for = self.awaited("wait for AOF files")
        sockets = Mock(abandon=self.step("close new sockets"), listeners=[])
        old = [Mock(shutdown=self.step("stop old socket"), family=socket.AF_INET)]
        listeners = Mock(stage=self.step("bind", sockets), commit=self.step("use sockets", old))
        members = Mock(stage=Mock(return_value=[]), commit=Mock(return_value=[]))
        place = Mock(claim_for=self.step("claim"), hold=self.step("hold"), stay=self.step("stay"))
        acl = Mock(log=Mock(trim=self.step("trim ACL log")))
        acl.set_password.return_value = {"op": "users", "changed": [1], "removed": []}
        self.parts = SimpleNamespace(
            config=config,
            supervisor=supervisor,
            scheduler=scheduler,
            fanout=Mock(broadcast=self.broadcast),
            settings=RouterSettings(config, supervisor, Mock(apply=self.step("dashboard"))),
            stats=Mock(monitor=Mock(apply=self.step("slow log"))),
            acl=acl,
            users=UserChanges(supervisor, None),
            endpoint=Endpoint(listeners, members, supervisor, config, Mock()),
            saver=Mock(reconfigure=self.awaited("saver")),
            rewriter=Mock(
                place=place,
                switched=lambda on: self.step("AOF on" if on else "AOF off")(),
                begin_log=self.awaited("begin AOF"),
            ),
            moves=Mock(ownership=Mock(keep_map=self.awaited("keep slot map"))),
            resizer=Mock(
                has_to_wait=Mock(return_value=False),
                admit=AsyncMock(),
                favor=AsyncMock(),
                resize=self.awaited("resize shards"),
            ),
            reshaper=Mock(active=False, configured=self.awaited("shard mode")),
            placement=Mock(prepare=AsyncMock(return_value=False), busy_slots=AsyncMock()),
            replication=Mock(reconfigure=self.awaited("replication")),
            resync=Mock(is_active=False),
            bus=Mock(configure=self.step("bus")),
            member=None,
            auto_maxmemory=Mock(resolve=self.step("auto maxmemory", {})),
        )
        parts = self.parts
        parts.auto_maxmemory.configure = partial(AutoMaxmemory.configure, parts.auto_maxmemory)
        parts.order, parts.certificates_order = config_set_order(parts), certificates_order(parts)
        self.configurator = Configurator(*(getattr(parts, x.name) for x in fields(Configurator)))

    def step(self, name, result=None):
        def call(*_, **__):
            self.events.append(name)
            if name in self.failures:
                raise self.failures[name]
            return result

        return Mock(side_effect=call)

    def awaited(self, name):
        """Return a step that really suspends, so that other tasks could run meanwhile."""

        async def call(*_, **__):
            await asyncio.sleep(0)
            self.step(name)()

        return AsyncMock(side_effect=call)

    async def broadcast(self, message):
        self.broadcasts.append(dict(message["changes"]))
        await self.awaited("broadcast")()

    def change(self, line, **options):
        words = line.encode().split()
        return self.configurator.change(list(zip(words[::2], words[1::2], strict=True)), **options)

    def set(self, line, **options):
        asyncio.run(self.change(line, **options))


@pytest.fixture
def router_with(monkeypatch, tmp_path):
    return lambda appendonly: Router(monkeypatch, tmp_path, appendonly)


ALL = "port 7001 dir new requirepass secret appendfsync always io-workers 1 shards 3"
ACCESS = "requirepass x port 7001 protected-mode no tls-auth-clients no masterauth x"
PROBED = ["bind", "close new sockets"]
COMMITTED = ["store", "hold", "bus", "slow log"]
PUBLISHED = ["shard mode", "trim ACL log", "broadcast"]
FINISHED = ["replication", "saver", "drain", "resize workers", "resize shards"]
TURNING_ON = [
    *(*PROBED, "wait for AOF files", "claim", "dashboard", "AOF on", *COMMITTED, *PUBLISHED),
    *("sync-all-logs", *FINISHED, "keep slot map", "begin AOF"),
]
TURNING_OFF = [
    *(*PROBED, "await outcomes", "wait for AOF files", "needs logs?", "claim", "dashboard"),
    *("AOF off", *COMMITTED, *PUBLISHED, *FINISHED),
]
STAYING_ON = [
    *(*PROBED, "wait for AOF files", "claim", "dashboard", "stay", *COMMITTED, *PUBLISHED),
    *("sync-all-logs", *FINISHED),
]
OPENING = [
    *("bind", "claim", "dashboard", "store", "use sockets", "stop old socket", "bus", "slow log"),
    *("users", "trim ACL log", "auto maxmemory", "broadcast", "hand over sockets"),
    *("replication", "saver"),
]
SWITCHES = [("no", "yes", TURNING_ON), ("yes", "no", TURNING_OFF), ("yes", "yes", STAYING_ON)]
each_switch = pytest.mark.parametrize(("old", "new", "order"), SWITCHES, ids=["on", "off", "same"])


def through(order, last):
    return order[: order.index(last) + 1]


def assert_rolled_back(router, before):
    """The router and the other processes have the values of `before` again."""
    assert (router.config.values, Path.cwd()) == (before, Path(before["dir"]))
    received = {name: x for one in router.broadcasts for name, x in one.items()}
    assert received.items() <= before.items()


@each_switch
def test_a_change_of_everything_takes_its_steps_in_order(router_with, old, new, order):
    router = router_with(old)
    router.set(f"{ALL} appendonly {new}")
    assert router.events == [*order, *OPENING]
    assert router.config["appendonly"] == (new == "yes")
    assert router.broadcasts[0].items() <= router.config.values.items()


def test_another_directive_does_not_wait_for_the_aof_or_touch_it(router_with):
    router = router_with("yes")
    router.set("timeout 5")
    assert router.events == [
        *("claim", "dashboard", "store", "bus", "slow log", "trim ACL log", "auto maxmemory"),
        *("broadcast", "replication", "saver"),
    ]
    assert router.broadcasts == [{"timeout": 5}]


@each_switch
def test_nothing_else_runs_between_the_last_wait_and_the_commit(router_with, old, new, order):
    """Otherwise a rewrite could begin to move the AOF's files, or a crash could need them."""
    router = router_with(old)

    async def scenario():
        task = asyncio.create_task(router.change(f"{ALL} appendonly {new}"))
        for _ in range(100):  # look after each turn of the event loop
            await asyncio.sleep(0)
            if "wait for AOF files" in router.events:
                break
        assert through(router.events, "slow log") == through(order, "slow log")
        await task

    asyncio.run(scenario())


@each_switch
@pytest.mark.parametrize(
    ("step", "error", "blamed", "undone"),
    [
        ("bind", ListenError("tcp"), "port", []),
        ("claim", DirectoryInUse(Path("new"), "Redis"), "dir", ["hold"]),
        ("dashboard", set_failed("dashboard-port", "in use"), "dashboard-port", ["hold"]),
    ],
)
def test_a_refused_stage_abandons_the_earlier_ones_and_changes_nothing(
    router_with, tmp_path, old, new, order, step, error, blamed, undone
):
    router = router_with(old)
    before = router.config.snapshot()
    router.failures[step] = error
    with pytest.raises(SetError, match=f"argument '{blamed}'"):
        router.set(f"{ALL} appendonly {new}")
    done = through(order, step)
    assert router.events[: len(done)] == done
    assert sorted(router.events[len(done) :]) == undone
    assert (router.config.values, router.config.changed, Path.cwd()) == (before, set(), tmp_path)

    router.failures.clear()
    router.events.clear()
    router.set("timeout 5")
    assert not {"use sockets", "hold", "AOF on", "AOF off", "begin AOF"} & {*router.events}


@pytest.mark.parametrize(
    ("step", "error"),
    [("claim", DirectoryInUse(Path("new"), "Redis")), ("dashboard", set_failed("port", "no"))],
)
def test_a_refused_stage_closes_the_new_sockets(router_with, step, error):
    router = router_with("no")
    router.failures[step] = error
    with pytest.raises(SetError):
        router.set("port 7001 dir new")
    assert sorted(router.events[router.events.index(step) + 1 :]) == ["close new sockets", "hold"]


@pytest.mark.parametrize("part", ["resizer", "auto_maxmemory", "bus"])
def test_a_failed_check_stages_nothing(router_with, part):
    router = router_with("yes")
    getattr(router.parts, part).check.side_effect = set_failed("port", "no")
    with pytest.raises(SetError):
        router.set("port 7001 appendonly no")
    assert router.events == []


def test_the_aof_stays_on_while_crash_recovery_needs_it(router_with):
    router = router_with("yes")
    router.needs_logs = True
    with pytest.raises(SetError, match="Crash recovery still needs the AOF"):
        router.set(f"{ALL} appendonly no")
    assert router.events == through(TURNING_OFF, "needs logs?")
    assert router.config["appendonly"]


@pytest.mark.parametrize(
    ("step", "error"), [("keep slot map", MoveError("full")), ("begin AOF", SaveError("full"))]
)
def test_an_aof_that_cannot_begin_is_turned_off_again(router_with, step, error):
    router = router_with("no")
    before = router.config.snapshot()
    router.failures[step] = error
    with pytest.raises(SetError, match="Unable to turn on AOF"):
        router.set(f"{ALL} appendonly yes")
    expected = [*through(TURNING_ON, step), "AOF off", "store", "broadcast"]
    assert router.events[: len(expected)] == expected
    assert router.broadcasts[1] == {"appendonly": False}
    assert_rolled_back(router, before)


@each_switch
def test_a_failed_resize_rolls_everything_back(router_with, old, new, order):
    router = router_with(old)
    before = router.config.snapshot()
    router.failures["resize shards"] = ResizeError("no room")
    with pytest.raises(SetError, match=r"'shards'\) - no room"):
        router.set(f"{ALL} appendonly {new}")
    expected = [*through(order, "resize shards"), "store", "broadcast"]
    assert router.events[: len(expected)] == expected
    assert router.broadcasts[1] == {"shards": 2}
    assert_rolled_back(router, before)


@pytest.mark.parametrize(
    ("line", "step", "error"),
    [
        ("appendonly yes", "begin AOF", SaveError("full")),
        ("shards 3", "resize shards", ResizeError("no room")),
    ],
)
def test_a_late_failure_has_applied_nothing_irreversible(router_with, line, step, error):
    router = router_with("no")
    router.failures[step] = error
    with pytest.raises(SetError):
        router.set(f"maxmemory 1mb {line} timeout 1 hz 20 {ACCESS}")
    assert {name for one in router.broadcasts for name in one} == {line.split()[0], "hz"}
    assert not {"users", "use sockets"} & {*router.events}


def test_a_password_is_removed_only_after_the_old_sockets(router_with):
    router = router_with("no")
    asyncio.run(router.configurator.change([(b"requirepass", b""), (b"bind", b"127.0.0.1")]))
    assert router.events[-5:-2] == ["broadcast", "hand over sockets", "users"]


def test_irreversible_directives_follow_the_aof_and_the_shards(router_with):
    router = router_with("no")
    router.set(f"maxmemory 1mb {ALL} appendonly yes")
    assert router.events == [*TURNING_ON, *OPENING]
    assert router.broadcasts[1:] == [{"maxmemory": 1 << 20, "port": 7001, "requirepass": "secret"}]


def test_an_aof_that_cannot_be_rolled_back_has_begun(router_with):
    router = router_with("no")
    router.failures["resize shards"] = ResizeError("no room")
    router.needs_logs = True
    with pytest.raises(SetError, match=r"'shards'\) - no room"):
        router.set(f"{ALL} appendonly yes")
    assert "begin AOF" in router.events
    assert (router.config["shards"], router.config["appendonly"]) == (2, True)


@each_switch
def test_a_directory_that_vanishes_during_the_wait_changes_nothing(
    router_with, tmp_path, old, new, order
):
    router = router_with(old)
    before = router.config.snapshot()
    router.parts.scheduler.wait_for.side_effect = lambda _: (tmp_path / "new").rmdir()
    with pytest.raises(SetError, match=r"'dir'\) - No such file"):
        router.set(f"{ALL} appendonly {new}")
    assert router.events[:2] == PROBED
    assert not {"bind", "claim", "AOF on", "AOF off", "stay"} & {*router.events[2:]}
    assert router.config.values == before


@pytest.mark.parametrize("count", ["auto", "2"])
def test_the_processes_get_a_count_for_shards_auto(router_with, count):
    router = router_with("no")
    router.set(f"shards {count}")
    assert router.broadcasts == [{"shards": 2}]
    router.parts.reshaper.configured.assert_awaited_once_with(auto=count == "auto")
    assert "resize shards" not in router.events


def test_the_broadcast_carries_a_derived_maxmemory(router_with):
    router = router_with("no")
    router.parts.auto_maxmemory.resolve.side_effect = [{"maxmemory": 1 << 30}]
    router.set("maxmemory-auto yes")
    assert router.broadcasts == [{"maxmemory-auto": True, "maxmemory": 1 << 30}]


def test_the_groups_requirepass_leaves_the_default_user_alone(router_with):
    router = router_with("no")
    router.set("requirepass secret", keeps_users=True)
    assert router.config["requirepass"] == "secret"
    router.parts.acl.set_password.assert_not_called()


def test_an_aof_that_is_turned_on_inside_exec_is_told_so(router_with):
    router = router_with("no")
    router.set("appendonly yes", in_exec=True)
    router.parts.rewriter.begin_log.assert_awaited_once_with(True)


def test_reloading_certificates_stores_nothing(router_with):
    router = router_with("no")
    asyncio.run(router.configurator.reload_certificates())
    assert router.events == ["dashboard", "bus", "broadcast"]
    assert router.broadcasts == [{"tls-cert-file": ""}]

    router.events.clear()
    router.parts.bus.check.side_effect = set_failed("tls-cert-file", "invalid")
    with pytest.raises(TlsError, match="invalid"):
        asyncio.run(router.configurator.reload_certificates())
    assert router.events == []
