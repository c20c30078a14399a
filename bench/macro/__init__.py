"""Compares whole servers: throughput, CPU time, latency, memory, startup and single commands.

Run it as `python -m bench.macro`. Each server configuration is called a *row*, and a *shape* is a
number of workers and shards. These rules keep a comparison fair:

1. Every server is started fresh, with shipped defaults, in the same scheduling class and with the
   same CPU affinity. Rows that deviate are opt-in and say so in their name.
2. Each round measures every server. For each pipeline depth and test, the servers run one after
   the other, in an order shuffled by a printed seed. A ratio compares only runs of the same round,
   and the report shows the median of the ratios.
3. All servers get the same redis-benchmark options and the same number of requests, chosen so that
   a run on redis-server lasts `--seconds`. The overview scenario instead runs each server for the
   same time, and compares geometric means.
4. Commands on collections are measured as *cases*, which fix the data and the exact arguments. The
   `commands` scenario has cases for every command. It empties the servers before each case, and
   runs all rounds of one case before it starts the next.
5. If a server fails, its row is marked "failed" and the other servers continue. If a case gets an
   error reply, only that case fails. The `commands`, `large` and `snapshots` scenarios instead stop
   when a server fails, and `large` also stops at an error reply from shardis.
"""
