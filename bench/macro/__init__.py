"""Benchmarks shardis against Redis and other servers. Run it as `python -m bench.macro`.

It measures throughput, CPU time, latency, memory and startup. These rules keep the comparison fair:

1. Every server starts fresh, with its default settings and the same scheduling class and CPU
   affinity. Any other configuration must be asked for, and its name says what differs.
2. The servers take turns. Each round runs a test on all of them, in a random order whose seed is
   printed.
3. Ratios are computed within each round, and the report shows their median.
4. All servers get the same redis-benchmark options and the same number of requests. That number is
   chosen so that a run on redis-server lasts `--seconds`.

The `overview` scenario differs in the last two rules: it runs each server for the same time, and
compares geometric means.

A server or a test that fails is marked "failed", and the others continue. However, a failed server
stops the `commands`, `large` and `snapshots` scenarios. An error reply from shardis stops `large`.

In this package, a *row* is a server configuration, a *shape* is a number of workers and shards, and
a *case* is a command to measure together with its data.
"""
