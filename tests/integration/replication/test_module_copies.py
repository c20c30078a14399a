"""Redis's modules refuse COPY for most of their types, so replicas must get a RESTORE."""

import pytest

from tests.support.effects import Witness
from tests.support.type_samples import SAMPLES

TYPES = ["MBbloom--", "MBbloomCF", "CMSk-TYPE", "TopK-TYPE", "TDIS-TYPE", "trietype0"]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_copy_is_replicated_as_a_restore(own_server, shards):
    server = own_server(shards=shards, workers=1, extra=("--repl-diskless-sync", "no"))
    witness = Witness(server)
    try:
        for name in TYPES:
            with server.client() as client:
                client.call("DEL", "k", *"abcd")
                client.pipeline(SAMPLES[name].create("k", 3))
            witness.run([[b"PING"]])
            for told in witness.run([[b"COPY", b"k", target.encode()] for target in "abcd"]):
                assert told.reply == b":1\r\n"
                assert "RESTORE" in str(told.logged), (name, told.logged)
                assert "COPY" not in str(told.logged), (name, told.logged)
    finally:
        witness.close()
