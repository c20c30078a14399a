from typing import final

from router.worker.dispatch.dispatch import WorkerDispatcher

@final
class Expectation:
    def __init__(self, worker: WorkerDispatcher) -> None: ...
    def __call__(self) -> int: ...
