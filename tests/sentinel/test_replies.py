"""Compare Sentinel's replies and events with those of Redis Sentinel, byte for byte."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest

from tests.sentinel.fleet import Fleet, fields
from tests.support.resp_client import parse
from tests.support.servers import free_ports

VOLATILE = re.compile(
    rb"(\n(?:last-[a-z-]+|link-pending-commands|info-refresh|role-reported-time|slave-repl-offset"
    rb"|version|id)\r\n)(?:\$\d+\r\n|:)[\d.]+"
)
SUBCOMMANDS = """
masters; master main; replicas main; slaves main; ckquorum main; get-master-addr-by-name main
master x; replicas x; sentinels x; ckquorum x; get-master-addr-by-name x; failover x; remove x
reset x; info-cache x; set x quorum 1; master; nonsense; myid 1; pending-scripts; flushconfig
get-master-addr-by-namex main; failover main
monitor main 127.0.0.1 {idle} 1; monitor b 127.0.0.1 x 1; monitor b 127.0.0.1 {idle} x
monitor b 127.0.0.1 {idle} 0; monitor b 127.0.0.1 70000 1; monitor b localhost {idle} 1
monitor b 127.0.0.1 {idle} 3; ckquorum b; failover b; info-cache b; sentinels b; replicas b
set b quorum 0; set b QUORUM x; set b quorum 2 x; set b x y; set b parallel-syncs 0
set b failover-timeout -1; set b master-reboot-down-after-period -1; set b rename-command a
set b notification-script /bin/true; set b rename-command '' a; set b rename-command a b
set b auth-pass secret auth-user me; set b Down-After-Milliseconds 900000 parallel-syncs 3
is-master-down-by-addr 127.0.0.1 x 1 *; is-master-down-by-addr 127.0.0.1 {idle} x *
is-master-down-by-addr 127.0.0.1 0 1 a; is-master-down-by-addr 127.0.0.1 {idle} 1 *
is-master-down-by-addr 127.0.0.1 {idle} {resp}0 a; is-master-down-by-addr 127.0.0.1 {idle} {resp}0 b
is-master-down-by-addr 127.0.0.1 {idle} 1 b; is-master-down-by-addr 127.0.0.1 {idle} {resp}1 b
is-master-down-by-addr 127.0.0.1 {idle} 1 *; reset b*; remove b
config get *; config get LOG* announce* loglevel x; config set x; config x y; config set x y
config set loglevel loud; config set announce-port -1; config set resolve-hostnames 1
config set sentinel-user a sentinel-user b; config set sentinel-user a loglevel
config set loglevel NOTICE announce-hostnames yes; config get *
debug; debug x; debug x 1; debug tilt-period 0; debug tilt-period; debug Election-Timeout 9; debug
simulate-failure help; simulate-failure x
"""
COMMANDS = """
sentinel; role; hello; hello 4; ping; ping a; get a; multi; quit; select 0; config get a; auth a
publish a b; publish __sentinel__:hello junk; info memory; command count; shutdown x; shutdown abort
command info publish role sentinel|set sentinel|help get; client setname a; client getname
client no-touch on; client kill id 99999; client pause 0; client unpause; client unblock 99999
client tracking on; client trackinginfo; client tracking off; client list id 99999
acl whoami; acl log; acl setuser u +get; acl setuser u on nopass +sentinel|masters; acl getuser u
acl dryrun u sentinel myid; acl dryrun u sentinel masters; acl deluser u; acl save; acl load
acl list; acl users; acl cat; acl cat fast x; acl genpass 0; acl log reset; client kill user x
subscribe a; ping; role; unsubscribe; psubscribe a*; punsubscribe a*
"""


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with Fleet() as fleet:
        primary = fleet.add("redis")
        fleet.ready()
        fleet.add("redis", f"replicaof 127.0.0.1 {primary.port}", "replica-priority 0")
        monitor = f"sentinel monitor main 127.0.0.1 {primary.port} 2"
        pair = [fleet.add(kind, monitor) for kind in ("ours", "theirs")]
        fleet.ready()
        fleet.until(lambda: all(s.healthy("replicas") and s.healthy("sentinels") for s in pair))
        for one in pair:  # a stall of the machine must not show in the replies
            one.ask("SENTINEL DEBUG tilt-trigger 600000 publish-period 600000")
        fleet.until(lambda: all("sentinel_tilt:0" in one.ask("INFO") for one in pair))
        yield fleet


@pytest.mark.parametrize("resp", [2, 3])
def test_replies_and_events_match(fleet: Fleet, resp: int) -> None:
    lines = [f"sentinel {line}" for line in re.split("[;\n]", SUBCOMMANDS.strip())]
    lines += [*re.split("[;\n]", COMMANDS.strip()), "info sentinel", "sentinel set main 'a\r\nb' 1"]
    idle, transcripts = free_ports(1), []
    for sentinel in fleet.processes[2:]:
        with sentinel.client(60, resp=resp) as client, sentinel.client(60, resp=resp) as events:
            events.call("PSUBSCRIBE", "?[msrv][oe][nts]*")  # monitor, set, reset, vote
            events.call("SUBSCRIBE", "-monitor")
            transcript = []
            for line in lines:
                reply = client.call(*shlex.split(line.format(idle=idle, resp=resp)))
                transcript.append((line, VOLATILE.sub(rb"\1", reply)))
            events.send(b"PING end\r\n")
            while not (event := events.read_reply()).endswith(b"\nend\r\n"):
                transcript.append(("event", event))
            assert len(transcript) > len(lines) + 10
            transcripts.append(transcript)
    assert [pair for pair in zip(*transcripts, strict=True) if pair[0] != pair[1]] == []


def test_each_describes_the_other_alike(fleet: Fleet) -> None:
    ours, theirs = fleet.processes[2:]
    views = [fields(one.ask("SENTINEL SENTINELS main")[0]) for one in (theirs, ours)]
    assert list(views[0]) == list(views[1])
    for view, one in zip(views, (ours, theirs), strict=True):
        assert (view["name"], view["port"]) == (one.ask("SENTINEL MYID"), str(one.port))


def test_the_command_tables_match(fleet: Fleet) -> None:
    tables = []
    for one in fleet.processes[2:]:
        names = sorted(one.ask("COMMAND LIST"))
        if one.kind == "ours":  # our own subcommands, for groups
            names.remove("sentinel|appoint")
            names.remove("sentinel|leader-epoch")
        with one.client(60) as client:
            entries = parse(client.call("COMMAND", "INFO", *names)).value
        tables.append([entry.value[:7] for entry in entries])
        if one.kind == "ours":  # Valkey's arity, for COORDINATED; Redis has 3
            row = tables[-1][names.index("sentinel|failover")]
            assert row[1] == parse(b":-3\r\n")
            row[1] = parse(b":3\r\n")
    assert tables[0] == tables[1]
