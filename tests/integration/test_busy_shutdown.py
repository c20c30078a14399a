"""A shutdown cancels an AOF rewrite, which is no failure."""

import os
import signal

from tests.support.patience import until
from tests.support.replicas import call


def test_a_shutdown_during_a_rewrite_logs_no_dead_shard(own_server):
    server = own_server(shards=2, workers=1, extra=("--appendonly", "yes"))
    call(server, "MSET", *(word for n in range(2000) for word in (n, n)))
    assert call(server, "CONFIG", "SET", "rdb-key-save-delay", 100_000) == b"+OK\r\n"
    call(server, "BGREWRITEAOF")
    until(lambda: "rewriting started" in server.log())
    os.kill(server.pid, signal.SIGTERM)
    until(lambda: server.ended)
    log = server.log(1000)
    assert "rewrite cancelled" in log
    assert not [text for text in ("Can't save", "died", "with error") if text in log], log
