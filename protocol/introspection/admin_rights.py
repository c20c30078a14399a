"""Ties some SHARDIS subcommands to the Redis command whose restrictions they inherit."""

from __future__ import annotations

from typing import Final

GOVERNING_COMMANDS: Final = {
    "shardis|backup": "bgsave",
    "shardis|cancel-move": "bgsave",
    "shardis|move": "bgsave",
    "shardis|moves": "bgsave",
    "shardis|remove-shard": "bgsave",
    "shardis|shards": "bgsave",
    "shardis|slot-keys": "bgsave",
    "shardis|restart": "shutdown",
    "shardis|restarts": "shutdown",
    "shardis|upgrade": "shutdown",
    "shardis|upgrade-status": "shutdown",
}
"""By default, an ACL rule or rename-command line that restricts the command restricts these too.

A configuration written for Redis does not name SHARDIS, and `+@all -shutdown` must not leave a way
to stop the server. Removing an entry grants rights. See docs/reference/security.md.
"""
