"""Learns where a script without KEYS finds its keys, so that its calls can go to their shard.

Such a script usually builds its key names from ARGV. Some of the calls that a shard returns are
*sampled*: they run in the worker, outside any batch, which shows exactly which keys they use. One
key becomes a *template*: its constant parts, and the positions of the arguments that the other
parts came from. If the template predicts the slot of all keys in the next sample, the dispatcher
(dispatch/routing.pyx) fills it in for each later call.

A template is only a hint. If it is wrong, the shard returns the script.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from router.common.key_templates import KEY_BYTES_MAX, Template, predicts, template_of

SCRIPTS_MAX: Final = 512
"""With more scripts than this, the one that was least recently returned is forgotten."""
FIRST_SAMPLES: Final = 8
SAMPLE_EVERY: Final = 127
"""A script's first FIRST_SAMPLES returned calls are sampled, and then one in this many."""


@dataclass(slots=True)
class Samples:
    calls: int = 0
    taken: int = 0
    is_due: bool = False
    candidate: Template | None = None


class Homes:
    """The templates of one worker. A script is named by its text, digest or function name.

    `report` gets the keys of each sample, and about how many calls it stands for.
    """

    def __init__(self, report: Callable[[Collection[bytes], int], None]) -> None:
        self._report = report
        self.templates: dict[int, Template] = {}  # the confirmed ones, by the hash of the name
        self._samples: dict[int, Samples] = {}

    def should_sample(self, name: bytes) -> bool:
        """Count a call that no single shard could run, and return whether to run it unbatched.

        The very first call is never sampled, because a generated script does not come again.
        """
        samples = self._samples.pop(hash(name), None) or Samples()
        self._samples[hash(name)] = samples
        if len(self._samples) > SCRIPTS_MAX:
            oldest = next(iter(self._samples))
            del self._samples[oldest]
            self.templates.pop(oldest, None)
        samples.calls += 1
        interval = 1 if samples.taken < FIRST_SAMPLES else SAMPLE_EVERY
        is_sampled = samples.calls > 1 and samples.calls % interval == 0
        samples.is_due |= is_sampled
        return is_sampled

    def postpone(self, name: bytes) -> None:
        """Do not sample the script's next call."""
        if samples := self._samples.get(hash(name)):
            samples.calls = 0

    def awaits_sample(self, name: bytes) -> bool:
        samples = self._samples.get(hash(name))
        return samples is not None and samples.is_due

    def learn(self, args: list[bytes], keys: Collection[bytes]) -> None:
        """Note that the call `args` has used `keys`."""
        name = hash(args[1])
        if (samples := self._samples.get(name)) is None:
            return
        self._report(keys, FIRST_SAMPLES if samples.taken < FIRST_SAMPLES else SAMPLE_EVERY)
        samples.taken += 1
        samples.is_due = False
        if not keys:
            return
        if samples.candidate is not None and predicts(samples.candidate, args, keys):
            self.templates[name] = samples.candidate
            return
        self.templates.pop(name, None)
        samples.candidate = template_of(min(keys, key=len)[:KEY_BYTES_MAX], args)
