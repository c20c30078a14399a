"""Tests the manual's steps for replacing a member, and for carrying on with the last one."""

from __future__ import annotations

import time

import pytest

from tests.group.machines import NAMES, PORT, PRIMARY_PORT, SENTINEL_PORT, ask, poll
from tests.group.trials import trial

pytestmark = [pytest.mark.distributed, pytest.mark.slow]


def test_a_member_is_replaced_under_a_new_name(tmp_path):
    with trial(tmp_path) as run:
        group, primary, (kept, old) = run.group, run.primary, run.replicas
        old.server.terminate()
        old.sentinel.terminate()
        run.clients.await_writes()
        run.clients.errors.pop("no reply", 0)  # requests in flight through the old member's relay
        names = primary.name, kept.name, "d.example"
        lists = {
            "sentinel-servers": " ".join(f"{name}:{PORT}" for name in names),
            "sentinel-addresses": " ".join(f"{name}:{SENTINEL_PORT}" for name in names),
        }
        for one in primary, kept:
            words = [word for pair in lists.items() for word in pair]
            poll(lambda one=one, words=words: one.ask("CONFIG", "SET", *words) == "OK")
            assert one.ask("CONFIG", "REWRITE") == "OK"
        new = group.add_machine(3, [" ".join(pair) for pair in lists.items()])
        assert primary.name == NAMES[0], "the new sentinel must monitor the primary"
        group.machines[group.machines.index(old)] = new
        for one in primary, kept:
            one.ask_sentinel("RESET", "main")
            poll(lambda one=one: len(one.ask_sentinel("SENTINELS", "main")) == 2)
        run.settle()
        run.note(f"the longest pause was {run.clients.longest_pause():.1f} s")
        assert run.primary is primary
        assert not run.clients.errors
        run.step("crash")


@pytest.mark.parametrize("survivor", [0, 1], ids=["primary", "replica"])
def test_the_last_machine_serves_and_keeps_its_writes_when_the_others_return(tmp_path, survivor):
    with trial(tmp_path) as run:
        last = (run.primary, *run.replicas)[survivor]
        lost = [one for one in run.group.machines if one is not last]
        if survivor:  # so that the last one has every acknowledged write
            run.replicas[1].kill()
            run.clients.await_writes()
        with lost[0].unplugged(), lost[1].unplugged():
            for one in lost:
                one.kill()
            time.sleep(12)  # until it has closed its port
            output = run.group.shardctl("accept-loss", "--yes", on=last)
            assert ask(last.host, PRIMARY_PORT, "SET", "alone", 1) == "OK"
            poll(lambda: last.ask_sentinel("GET-MASTER-ADDR-BY-NAME", "main")[0] == last.name)
            run.clients.await_writes()
        for one in lost:
            one.server.start()
            one.sentinel.start()
        assert run.group.settle() is last
        assert last.ask(*output.partition("run: ")[2].splitlines()[0].split()) == "OK"
        run.settle()
        run.step("crash")
        assert run.primary.ask("GET", "alone") == "1"
