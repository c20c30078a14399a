"""Handles redis.conf, the command line and CONFIG, all from one table of directives.

    kinds       how values are read, printed and written to a file
    key_groups  parses `key-group`, whose rules give keys an implied hash tag by prefix
    directives  the table: every directive of Redis 7.2, and our own
    no_effect   directives without effect, and whether they are rejected
    scopes      which directives the servers of a sentinel group share
    newer       aliases and directives of Redis 7.4, Redis 8 and Valkey
    reader      parses config files into lines, with Redis's error messages
    values      Config: the values, loading, CONFIG GET and SET
    sizing      default shard and worker counts
    rewriter    CONFIG REWRITE

How a directive takes effect:

1. It is declared in `directives.py`, and not listed in `no_effect.py` or documented as ignored.
2. A process gets all values at startup: `Boot.config` is `Config.snapshot()`, keyed by name,
   never by an alias. In the router, `config[name]` is the value in force.
3. CONFIG SET calls, in this order: `Config.prepare` (validates all pairs, changes nothing),
   `Endpoint.stage` (sockets and certificates) and `RouterSettings.apply(changes)` (the
   only places that may still refuse, by SetError, and must then have changed nothing),
   `Config.commit`, and the broadcast {"op": "config", "changes"} that ends in
   `Worker._apply(changes)` and `LiveConfig.apply(changes)`. All living processes have
   acknowledged it before +OK is sent, and all see changes in the same order. A process that
   starts meanwhile has them from its snapshot.
4. `changes` holds the directives that were named, as values of their kind (bool, int, str; lists
   for client-output-buffer-limit), changed or not: applying a value must be idempotent.
5. Lines that set no value (user, loadmodule, rename-command) are in `Config.lines` by their name,
   each as the list of its arguments, unless `no_effect.py` lists them.
6. `is_sensitive(name)` says whether SLOWLOG and MONITOR must hide a directive's value.
"""

from router.config.directives import BY_NAME, DIRECTIVES, Directive, Mark, is_sensitive, lookup
from router.config.kinds import ValueRefused
from router.config.no_effect import NOT_ACTED_ON
from router.config.reader import ConfigError, FileUnreadable
from router.config.values import Config, SetError, set_failed

__all__ = [
    "BY_NAME",
    "DIRECTIVES",
    "NOT_ACTED_ON",
    "Config",
    "ConfigError",
    "Directive",
    "FileUnreadable",
    "Mark",
    "SetError",
    "ValueRefused",
    "is_sensitive",
    "lookup",
    "set_failed",
]
