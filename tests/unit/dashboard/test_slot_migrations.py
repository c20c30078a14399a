"""The dashboard's rebalancing plans."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest
from starlette.exceptions import HTTPException

from dashboard import slot_migrations


@pytest.mark.parametrize("state", ["waiting", "moving"])
def test_no_plan_is_made_from_a_slot_map_that_is_about_to_change(state):
    session = AsyncMock()
    session.call.return_value = json.dumps([{"state": "done"}, {"state": state}]).encode()
    with pytest.raises(HTTPException, match="409: Slots are still moving"):
        asyncio.run(slot_migrations.plan(Mock(query_params={}), session))
