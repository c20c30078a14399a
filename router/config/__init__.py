"""Handles redis.conf, the command line and CONFIG, all from one table of directives.

    kinds           value types: how values are parsed, displayed and written to a file
    key_groups      parses `key-group`, whose rules give keys an implied hash tag by prefix
    endpoints       parses HOST:PORT lists, and checks the sentinel directives for conflicts
    directives      the table: each directive with its type, default, scope and description
    image           which of our container images the server runs in
    no_effect       why a directive has no effect, and whether it is rejected
    scopes          which directives the servers of a sentinel group share
    newer           aliases and unimplemented directives of Redis 7.4, Redis 8 and Valkey
    module_options  maps `loadmodule` and FT.CONFIG options to directives
    reader          parses config files into lines, with Redis's error messages
    values          Config: the values, loading, CONFIG GET and SET
    change          a CONFIG SET in progress, and the phases in which components act on it
    sizing          default shard and worker counts
    rewriter        CONFIG REWRITE
    saved_primary   removes `replicaof` from the config file

The router holds the current values, as `config[name]`. Each child process gets a copy when it
starts, as `Boot.config`. Both are keyed by a directive's name, never by an alias.
Annotate such a dict as `ConfigValues` (protocol/settings/typed.pyi), and a list of names with
`DirectiveName`, so that mypy checks them against the table.

CONFIG SET (router/control/configurator.py) updates them all in these steps:

1. `Config.prepare` validates the new values, and changes nothing.
2. The router's components check and stage the change. If one refuses, the others abandon theirs.
   router/control/config_order.py lists their steps in this and the following phases.
3. `Config.commit` stores the values. Any process that starts from now on gets them.
4. The router broadcasts {"op": "config", "changes": changes}. Workers handle it in
   `Worker._apply`, and shards in `LiveConfig.apply`.
5. The client gets +OK once all live processes have acknowledged the broadcast.

All processes see the changes in the same order. `changes` has every directive that the command
named, even if its value is the same as before. Applying a value must therefore be idempotent.
"""

from router.config.directives import (
    BY_NAME,
    DIRECTIVES,
    NOT_ACTED_ON,
    Directive,
    Mark,
    is_sensitive,
    lookup,
)
from router.config.kinds import ValueRefused
from router.config.reader import ConfigError, FileUnreadable
from router.config.values import Config, SetError, names_in, set_failed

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
    "names_in",
    "set_failed",
]
