"""Random JSON values, paths and commands."""

from __future__ import annotations

from tests.support.json_model import Below, Where, children, dumps, path_text

NAMES = ["a", "b", "c", "name", "é", "two words"]
SCALARS = [None, True, False, 0, 1, 2, -7, 100, 0.5, -2.25, "", "a", "b", "naïve", 'q"\\\n']
# Values on both sides of each size boundary in the native JSON representation.
EDGES = [(1 << 47) - 1, 1 << 47, -(1 << 47), -(1 << 47) - 1, -(1 << 63), (1 << 63) - 1, 1 << 63]
EDGES += [(1 << 64) - 1, -0.0, 0.1 + 0.2, "x" * 254, "x" * 255, "é" * 200, "\0\x1f\x7f😀"]
LONG_NAMES = ["", "n" * 254, "n" * 255]
WRITES = ["SET", "SET", "MERGE", "DEL", "CLEAR", "NUMINCRBY", "TOGGLE", "STRAPPEND", "ARRAPPEND"]
WRITES += ["ARRINSERT", "ARRPOP", "ARRTRIM"]
READS = ["GET", "GET", "TYPE", "STRLEN", "ARRLEN", "OBJLEN", "OBJKEYS", "ARRINDEX", "RESP"]


def random_value(rng, depth=2, *, edges=False):
    """Return a random JSON value, nested up to `depth` levels.

    With `edges`, it may contain boundary numbers, long strings, and objects so large that the
    server indexes their members by name.
    """
    kind = rng.random()
    if depth == 0 or kind < 0.3:
        return rng.choice(EDGES if edges and rng.random() < 0.3 else SCALARS)
    if edges and kind > 0.95:
        return {f"m{n}": random_value(rng, 0, edges=True) for n in range(rng.randint(120, 135))}
    values = [random_value(rng, depth - 1, edges=edges) for _ in range(rng.randint(0, 5))]
    names = rng.sample(NAMES + LONG_NAMES * edges, len(values))
    return values if kind < 0.6 else dict(zip(names, values, strict=True))


def random_steps(rng, value):
    """Return a random JSON path that usually matches something in `value`.

    The path is a list of steps, such as member names and array indexes.
    """
    steps = []
    while rng.random() < (0.8 if children(value) else 0.08):
        parts = children(value)
        part = rng.choice(parts if parts and rng.random() < 0.88 else [*NAMES, 0, 7])
        steps.append(part if rng.random() < 0.65 else _indefinite(rng, part))
        if isinstance(steps[-1], int) and part in parts and rng.random() < 0.3:
            steps[-1] -= len(parts)
        value = value[part] if part in parts else None
    return steps


def _indefinite(rng, part):
    bounds = [rng.choice([None, *range(-4, 6)]) for _ in range(2)]
    symbol = rng.choice(["==", "!=", "<", "<=", ">", ">="])
    return rng.choice(
        [
            ...,
            Below(rng.choice([part, ...])),
            (part, rng.choice(NAMES) if isinstance(part, str) else rng.randint(-2, 3)),
            slice(*bounds, rng.choice([None, 2])) if isinstance(part, int) else ...,
            Where(rng.choice([None, "a", "b"]), symbol, rng.choice([0, 1, 0.5, "a"])),
        ]
    )


def random_operands(rng, name, *, edges=False):
    def values(most):
        return [random_value(rng, edges=edges) for _ in range(rng.randint(1, most))]

    def indexes(count):
        return [rng.randint(-4, 5) for _ in range(count)]

    makers = {
        "SET": lambda: values(1),
        "MERGE": lambda: values(1),
        "NUMINCRBY": lambda: [rng.choice([1, -3, 0.25])],
        "NUMMULTBY": lambda: [rng.choice([2, -1, 0.5])],
        "STRAPPEND": lambda: [rng.choice(["", "z", "é" * (90 if edges else 1)])],
        "ARRAPPEND": lambda: values(3),
        "ARRINSERT": lambda: indexes(1) + values(3),
        "ARRPOP": lambda: indexes(1),
        "ARRTRIM": lambda: indexes(2),
        "ARRINDEX": lambda: [rng.choice(SCALARS), *indexes(rng.randint(0, 2))],
    }
    return makers.get(name, list)()


def call_of(name, key, steps, operands, *, is_legacy=False):
    path = path_text(steps, is_legacy=is_legacy)
    return [f"JSON.{name}", key, path, *map(dumps, operands)]


def random_call(rng, key, document=None, names=(*WRITES, *READS)):
    """Return a random JSON command on `key`, chosen from the command names in `names`.

    Its path is drawn to fit `document`, or a random document if that is None.
    """
    name = rng.choice(names)
    steps = random_steps(rng, random_value(rng) if document is None else document)
    return call_of(name, key, steps, random_operands(rng, name), is_legacy=rng.random() < 0.3)
