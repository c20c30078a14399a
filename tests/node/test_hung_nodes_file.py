"""Tests a cluster node while an fsync of its cluster config file (nodes.conf) hangs.

The node still answers queries such as CLUSTER INFO. Commands that save or change the cluster
config get their replies only after the fsync.
"""

import pytest

from tests.node.test_operations import fleet  # noqa: F401
from tests.sentinel.fleet import PATIENCE_SECONDS
from tests.support.faulty_disk import FaultyDisk
from tests.support.resp_client import encode

pytestmark = pytest.mark.distributed


def test_queries_are_answered_and_changes_wait(fleet, tmp_path):  # noqa: F811
    disk = FaultyDisk(tmp_path)
    node = fleet.node("shardis", "cluster-node-timeout 2000")
    node.crash()
    disk.attach(node).start()
    fleet.until(lambda: node.ask("CLUSTER ADDSLOTSRANGE 0 16383") == "OK")
    fleet.until(lambda: node.ask("SET a 1") == "OK")
    with node.client(PATIENCE_SECONDS) as first, node.client(PATIENCE_SECONDS) as second:
        with disk.hung(".tmp-"):
            first.send(encode("CLUSTER", "SAVECONFIG") + encode("QUIT"))
            fleet.until(lambda: any(".tmp-" in sync.path for sync in disk.syncs_in_flight()))
            second.send(encode("CLUSTER", "BUMPEPOCH") + encode("QUIT"))
            fleet.until(lambda: "CLUSTERDOWN" in node.ask("SET a 2"))
            report = node.ask("CLUSTER INFO")
            assert "cluster_state:fail" in report
            assert "cluster_my_epoch:0" in report
        assert first.read_to_end() == b"+OK\r\n+OK\r\n"
        assert second.read_to_end() == b"+BUMPED 1\r\n+OK\r\n"
    fleet.until(lambda: node.ask("SET a 3") == "OK")
