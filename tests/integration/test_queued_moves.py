"""A move takes account of those that are queued before it."""

from __future__ import annotations

from tests.support.moving import finished, move


def test_a_queued_move_takes_back_the_slots_of_an_earlier_one(own_server):
    server = own_server(shards=2, workers=1)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 20_000)
        moves = [(1, "200-8000", "RATE", 1), (1, "0-99"), (0, "50-149")]
        blocker, _, last = (int(client.call("SHARDIS", "MOVE", *one)[1:]) for one in moves)
        client.call("SHARDIS", "CANCEL-MOVE", blocker)
        job = finished(client, last)
    assert (job["state"], job["slots"], job["slots_moved"]) == ("done", 50, 50)
    assert move(server, "50-149", 0)["slots"] == 0
