"""The simulation's RNG: `random.Random` with faster `randrange` and `sample` methods."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

POOL_MAX = 21  # `Random.sample` uses another algorithm for some longer sequences


class Draws(Random):
    """An RNG that yields the same numbers as `Random` for the same seed, but faster."""

    def randrange(self, start: int, stop: int | None = None) -> int:  # type: ignore[override]
        if stop is None:
            start, stop = 0, start
        width = stop - start
        if width <= 0:
            raise ValueError(f"empty range ({start}, {stop})")
        bits = width.bit_length()
        while (drawn := self.getrandbits(bits)) >= width:
            pass
        return start + drawn

    def sample[T](self, population: Sequence[T], k: int) -> list[T]:  # type: ignore[override]
        if not 0 <= k <= len(population) <= POOL_MAX:
            return super().sample(population, k)
        pool, chosen = list(population), []
        for left in range(len(pool), len(pool) - k, -1):
            bits = left.bit_length()
            while (drawn := self.getrandbits(bits)) >= left:
                pass
            chosen.append(pool[drawn])
            pool[drawn] = pool[left - 1]
        return chosen
