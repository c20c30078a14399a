"""Test the `FaultyDisk` helper itself, against a real Redis."""

import subprocess

from tests.support.durable import KeptOracle, started
from tests.support.faulty_disk import FaultyDisk, copy_live

ALWAYS = ("--appendonly", "yes", "--appendfsync", "always")


def test_a_power_failure_loses_exactly_the_unsynced_writes(tmp_path):
    disk, data, copy = FaultyDisk(tmp_path / "disk"), tmp_path / "data", tmp_path / "copy"
    data.mkdir()
    with started(disk.attach(KeptOracle(data, *ALWAYS))) as server, server.client() as client:
        assert client.call("INCR", "n") == b":1\r\n"
        with disk.hung("incr.aof"):
            client.send(b"INCR n\r\n")
            while not (stuck := disk.syncs_in_flight()):
                assert client.is_quiet(0.01)
            assert [(sync.pid, sync.thread) for sync in stuck] == [(server.pid, server.pid)]
            copy_live(data, copy, lambda path: None)
            assert len(disk.cut_power(server, data)) == 1
    for directory, expected in ((data, b"$1\r\n1\r\n"), (copy, b"$1\r\n2\r\n")):
        with started(KeptOracle(directory, *ALWAYS)) as server, server.client() as client:
            assert client.call("GET", "n") == expected


def test_only_a_reboot_changes_the_boot_id(tmp_path):
    disk = FaultyDisk(tmp_path)
    command = [*disk.prefix, "cat", "/proc/sys/kernel/random/boot_id"]
    first = subprocess.check_output(command)
    assert subprocess.check_output(command) == first
    disk.reboot()
    assert subprocess.check_output(command) != first
