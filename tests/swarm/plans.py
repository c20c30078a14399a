"""Derive a swarm test's plan (its topology, settings and steps) from a seed.

A seed that once found a bug must keep producing the same plan as the test grows. Two rules ensure
that:

- Each random choice has its own generator, so adding a choice does not affect the others.
- Each new feature, fault or workload must be listed in FIRST_SEEDS, with the lowest seed that may
  use it. Lower seeds never pick it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from tests.swarm import capacity, programs, reshaping, storage  # noqa: F401 (they register actions)
from tests.swarm.faults import FAULTS
from tests.swarm.features import FEATURES
from tests.swarm.workloads import WORKLOADS

STEPS = 6
FIRST_SEEDS = dict.fromkeys(
    (
        *("knobs", "ballast", "tight_memory", "multi_key_writes", "slow_reads"),
        *("power_failure", "slow_disk", "hung_disk", "copied_directory", "backup"),
    ),
    2000,
)
FIRST_SEEDS["continuous_backup"] = 5000
FIRST_SEEDS |= dict.fromkeys(("rate_limits", "locks", "unique_ids", "slow_scripts"), 150_000)
FIRST_SEEDS |= dict.fromkeys(
    ("shards_auto", "reshape", "reshape_with_follower", "interrupted_reshape"), 200_000
)
FIRST_SEEDS["policy_split"] = 300_000
REPLACED_STEPS = {
    1058: (slice(8, 9), ["continuous_backup"]),
    2552: (slice(7, 9), []),
    209465: (slice(3, 4), ["policy_split"]),
}
"""Replaces or removes steps of CI seeds, to cover newer features. Their bugs occur earlier."""
SETTINGS: dict[str, tuple[Any, ...]] = {
    "shards": (1, 2, 2, 3, 3, 4),
    "io-workers": (1, 2, 2, 3),
    "appendonly": ("yes", "no", "no"),
    "appendfsync": ("everysec", "everysec", "always", "no"),
    "auto-unite": ("yes", "no"),
    "repl-diskless-sync": ("yes", "yes", "no"),
    "repl-diskless-sync-delay": (0, 3),
    "repl-diskless-load": ("disabled", "disabled", "swapdb", "on-empty-db"),
    "repl-backlog-ttl": (3600, 1),
    "save": ("",),
    "enable-debug-command": ("yes",),
}


@dataclass(frozen=True)
class Step:
    action: str
    target: str  # "primary", or "replica" if there is one
    traffic: str  # during the action: "steady", "surge" or "lull"
    workloads: tuple[str, ...]
    is_verified: bool  # if False, the next step starts while the servers are still recovering

    def __str__(self) -> str:
        then = ", then verify" * self.is_verified
        return f"{self.action} on {self.target}, {self.traffic} {'+'.join(self.workloads)}{then}"


class Plan:
    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.topology = "cluster" if self._has(0.4, "cluster") else "standalone"
        self.settings = {name: self.random(name).choice(some) for name, some in SETTINGS.items()}
        if self.topology == "standalone" and self._has(0.4, "shards_auto"):
            self.settings["shards"] = "auto"
        self.workloads = [name for name in WORKLOADS if name == "writes" or self._has(0.65, name)]
        self.has_knobs = self._has(0.75, "knobs")
        self.steps: list[Step] = []
        self._add_setup()
        self._add_random_steps()
        has_replicas = any(step.action == "replicas" for step in self.steps)
        self.has_relays = has_replicas and self.topology == "standalone" and self._has(0.4, "relay")
        if seed in REPLACED_STEPS:
            span, actions = REPLACED_STEPS[seed]
            model = replace(self.steps[span.start], traffic="steady")
            self.steps[span] = [replace(model, action=action) for action in actions]
        self.has_eager_policy = self.settings["shards"] == "auto" and any(
            step.action == "policy_split" for step in self.steps
        )
        # Finally, check that the server can still save under load, and has lost nothing.
        self.steps.append(Step("save", "primary", "surge", tuple(self.workloads), is_verified=True))

    def random(self, *names: object) -> Random:
        return Random(repr((self.seed, *names)))

    def _has(self, probability: float, *names: object) -> bool:
        is_known = self.seed >= FIRST_SEEDS.get(names[0], 0)
        return is_known and self.random(*names).random() < probability

    def _add_setup(self) -> None:
        """Add the plan's first steps, which may add replicas and turn on the AOF.

        Every run starts with a single server, so this setup happens under load.
        """
        random = self.random("setup")
        actions = ["replicas"] * random.choice([0, 1, 1, 1, 2])
        if self.settings["appendonly"] == "no" and random.random() < 0.5:
            actions.insert(random.randint(0, len(actions)), "aof")
        if self._has(0.25, "ballast", "first"):
            actions = ["ballast", "save", *actions]
        for action in actions:
            self.steps.append(replace(self._step(action), target="primary"))

    def _add_random_steps(self) -> None:
        subset = [name for name in (*FEATURES, *FAULTS) if self._has(0.35, name)] or ["save"]
        for number in range(STEPS):
            _, action = max((self.random(number, name).random(), name) for name in subset)
            step = self._step(action)
            if action in FAULTS and self._has(0.35, "evacuate", number):
                # Operators often fail over right after a server has misbehaved.
                self.steps += [replace(step, is_verified=False)]
                step = replace(self._step("failover"), is_verified=True)
            self.steps.append(step)

    def _step(self, action: str) -> Step:
        number = len(self.steps)
        random = self.random("step", number)
        return Step(
            action,
            target=random.choice(["primary", "primary", "replica"]),
            traffic=random.choice(["steady", "steady", "lull", "lull", "surge"]),
            workloads=tuple(name for name in self.workloads if self._has(0.85, number, name)),
            is_verified=random.random() < 0.5,
        )

    def __str__(self) -> str:
        settings = " ".join(f"--{name} {value!r}" for name, value in self.settings.items())
        heading = f"seed {self.seed}: {self.topology}{' with relays' * self.has_relays}, {settings}"
        return "\n".join([heading, *(f"  {at}. {step}" for at, step in enumerate(self.steps))])
