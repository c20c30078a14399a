"""Redirected invalidations leave in order: the first at once, the rest in batches."""

from types import SimpleNamespace
from unittest.mock import Mock

from sessions.push.redirects import BATCH_BYTES_MAX, RedirectBatches

WORKER = "worker", 1


def test_the_first_leaves_at_once_and_the_rest_in_bounded_batches():
    sent, due = [], []
    batches = RedirectBatches(
        SimpleNamespace(call_soon=due.append), lambda message: sent.append(message) or Mock()
    )
    payloads = [b"a", b"b", b"c", bytes(BATCH_BYTES_MAX), b"d"]
    for payload in payloads:
        batches.add(WORKER, 7, 8, payload)
        assert sent
    (end,) = due
    end()
    assert [len(message["entries"]) for message in sent] == [1, 2, 1, 1]
    assert [entry[2] for message in sent for entry in message["entries"]] == payloads
