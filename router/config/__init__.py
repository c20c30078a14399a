"""Handles redis.conf, the command line and CONFIG, all from one table of directives.

    kinds           value types: how values are parsed, displayed and written to a file
    key_groups      parses `key-group`, whose rules give keys an implied hash tag by prefix
    endpoints       parses HOST:PORT lists, and checks the sentinel directives for conflicts
    directives      the table: every directive of Redis 7.2, some newer ones, and our own
    no_effect       directives without effect, and whether they are rejected
    scopes          which directives the servers of a sentinel group share
    newer           aliases and unimplemented directives of Redis 7.4, Redis 8 and Valkey
    module_options  maps `loadmodule` and FT.CONFIG options to directives
    reader          parses config files into lines, with Redis's error messages
    values          Config: the values, loading, CONFIG GET and SET
    sizing          default shard and worker counts
    rewriter        CONFIG REWRITE
    saved_primary   removes `replicaof` from the config file

How a directive takes effect:

1. It is declared in `directives.py`, and not listed in `no_effect.py` or documented as ignored.
2. A process gets all values at startup: `Boot.config` is `Config.snapshot()`, keyed by name,
   never by an alias. In the router, `config[name]` is the current value.
3. CONFIG SET (router/control/configurator.py) takes these steps, in order:
   a. `Config.prepare` validates all pairs, and changes nothing.
   b. `Endpoint.stage` prepares sockets and certificates, and `RouterSettings.apply(changes)`
      updates the router. Either may raise SetError, and must then have changed nothing.
   c. `Config.commit` stores the new values.
   d. The router broadcasts {"op": "config", "changes": changes}. Workers handle it in
      `Worker._apply`, and shards in `LiveConfig.apply`.
   All live processes acknowledge the broadcast before +OK is sent, and all see changes in the same
   order. A process that starts meanwhile gets the new values in `Boot.config`.
4. `changes` maps each directive named in the command to its parsed value, even if that value is
   unchanged. Applying a value must therefore be idempotent.
5. The `user` and `rename-command` lines set no value. `Config.lines[name]` holds the arguments of
   each such line.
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
