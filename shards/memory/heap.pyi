from typing import final

def tune_allocator() -> None: ...  # call once per shard process, to prevent stalls in malloc
def allocator_figures() -> dict[str, int]: ...
def heap_start() -> int: ...
def map_large_buffers(size: int) -> None: ...
def trim_memory() -> None: ...  # give free memory back to the system; may stall

@final
class HeapSweep:
    """Returns the free pages of the heap to the kernel, in small steps."""

    def step(self) -> bool: ...  # False once the sweep is complete
