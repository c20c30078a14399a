"""Declaring a cross-shard strategy."""

import pytest

from protocol.commands import DeclarationError, F, Keys, Request, Response, command
from protocol.strategies import Compute, PerKey

SEVERAL = [(Keys(1), Keys(2)), Keys(1, -1), Keys(1, 2), Keys(2, count_at=1)]


def declare(**options):
    def handler():
        """Nothing."""

    return command("NEW", arity=-3, **options)(handler).commands[0]


@pytest.mark.parametrize("keys", SEVERAL)
def test_a_multi_key_write_needs_a_strategy(keys):
    with pytest.raises(DeclarationError, match="NEW: a multi-key write needs a strategy"):
        declare(flags=F.WRITE, keys=keys)


@pytest.mark.parametrize("keys", SEVERAL)
def test_a_multi_key_read_computes_by_default(keys):
    assert declare(flags=F.READONLY, keys=keys).cross == Compute()


def test_a_single_key_write_needs_no_strategy():
    assert declare(flags=F.WRITE, keys=Keys(1)).cross is None


def test_per_key_sets_the_policies_that_clients_see():
    declared = declare(flags=F.WRITE, keys=Keys(1, -1), cross=PerKey(merge=Response.AGG_SUM))
    assert (declared.request, declared.response) == (Request.MULTI_SHARD, Response.AGG_SUM)
