from actors.ipc.timeline import Timeline
from persistence.commit.debts import Debt

def debt_of(shard: int, position: int, data: bytes, timeline: Timeline) -> Debt | None: ...
