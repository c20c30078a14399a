"""Combines the shards' best text matches and nearest vectors into one ranking, for FT.HYBRID.

This code runs in the worker, the process that holds the client's connection.
"""

from __future__ import annotations

from time import monotonic

from protocol.reply import Reply
from shards.modules.search.aggregate.hybrid_plan import DISTANCE, HybridPlan
from shards.modules.search.aggregate.merge import Result, finish, run_steps, write_maps
from shards.modules.search.aggregate.plan import KEY, SCORE, CursorOptions
from shards.modules.search.aggregate.rounds import Steps, keep, load, needs_survey
from shards.modules.search.aggregate.table import ALL_FIELDS, KEYS, Name, Table
from shards.modules.search.arrays.columns import MISSING, narrowed, row_range, to_list
from shards.modules.search.query.limits import warning_array


def similarity(distance: float, metric: str) -> float:
    """Convert a vector distance to a similarity score, where higher means nearer.

    The score is from 0 to 1, except for an inner product outside the range -1 to 1.
    """
    return 1 / (1 + distance) if metric == "L2" else (1 + (1 - distance)) / 2


def hybrid(args: list[bytes], resp: int) -> Steps[bytes]:
    """Run FT.HYBRID and return its reply.

    This generator does no I/O. It yields each operation to run on the shards, and the caller sends
    back the results (see aggregate/rounds).
    """
    started, plan, reply = monotonic(), HybridPlan(args), Reply(resp)
    plan.validate_queries()
    text_plan, vector_plan = plan.text_plan(), plan.vector_plan()
    statistics = (yield "hybrid survey", args) if needs_survey(text_plan) else None
    texts, vectors, metrics, layouts = zip(*(yield "hybrid", args, statistics), strict=True)
    by_text, by_vector = finish(text_plan, texts), finish(vector_plan, vectors)
    text, vector = by_text.table, by_vector.table
    warnings = b"+warnings\r\n" + warning_array([*by_text.warnings, *by_vector.warnings])
    vector[SCORE] = [similarity(one, metrics[0]) for one in to_list(vector[DISTANCE])]
    if plan.cursor is not None:
        # As in Redis, the two rankings are not fused: each gets its own cursor.
        reply.map(3)
        for name, table, alias in (
            (b"SEARCH", text, plan.text_alias),
            (b"VSIM", vector, plan.vector_alias),
        ):
            reply.status(name)
            reply.integer((yield from _cursor(plan, plan.cursor, table, alias)))
        reply.raw(warnings)
        return reply.take()
    table, (sources, outputs) = _fuse(plan, text, vector), layouts[0]
    needed = plan.needed(0, outputs.values())
    if lacking := [name for name in sources if name in needed and name not in table.columns]:
        table = yield from load(args, table, lacking)
    result = run_steps(Result(table.length, table, outputs), plan.steps)
    reply.map(4)
    reply.raw(b"+total_results\r\n:%d\r\n+results\r\n" % result.total)
    reply.array(result.table.length)
    write_maps(reply, result)
    reply.raw(warnings + b"+execution_time\r\n")
    reply.double(1000 * (monotonic() - started))
    return reply.take()


def _fuse(plan: HybridPlan, text: Table, vector: Table) -> Table:
    """Merge the text and vector rankings into one table, ordered by combined score and then key."""
    rankings = [dict(zip(to_list(t[KEYS]), to_list(t[SCORE]), strict=True)) for t in (text, vector)]
    combined: dict[bytes, float] = {}
    for side, ranking in enumerate(rankings):
        for rank, (key, score) in enumerate(ranking.items(), 1):
            share = plan.weights[side] * score if plan.weights else 1 / (plan.constant + rank)
            combined[key] = combined.get(key, 0.0) + share
    keys = sorted(combined, key=lambda key: (-combined[key], key))
    table = Table(len(keys), {KEYS: keys}, vector.budget)
    table[SCORE] = narrowed([combined[key] for key in keys])
    _add_loads(plan, table)
    aliases = plan.text_alias, plan.vector_alias, plan.alias
    for alias, scores in zip(aliases, (*rankings, combined), strict=True):
        if alias:
            table[alias] = narrowed([scores.get(key, MISSING) for key in keys])
    return table.ranked(row_range(0, table.length))


def _add_loads(plan: HybridPlan, table: Table) -> None:
    """If the query LOADs `__key` or `__score`, add them to `table` under the requested names."""
    known = {KEY: table[KEYS], SCORE: table[SCORE]}
    for name, source in plan.loads.items():
        if source in known:
            table[name] = known[source]


def _cursor(
    plan: HybridPlan, options: CursorOptions, table: Table, alias: bytes | None
) -> Steps[int]:
    """Open a cursor on the rows in `table`. Return its ID, or 0 if there are no rows.

    If `alias` is given, each row includes its score under that name.
    """
    if not table.length:
        return 0
    _add_loads(plan, table)
    outputs: dict[Name, Name] = {name: name for name in plan.loads}
    if alias:
        outputs[alias] = SCORE
    if plan.loads_all:
        outputs[ALL_FIELDS] = ALL_FIELDS
    return (yield from keep(plan.args, options, Result(table.length, table, outputs), 0, None))
