"""List the Redis tests that are skipped or known to fail, with the reasons.

Each table maps a regex to a reason, except SKIPPED_TAGS, whose keys are plain tag names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

OTHER_ADDRESS = "Uses an address other than the test servers' loopback ports"
SKIPPED_TAGS = {
    "slow": "Tagged as slow by the suite",
    "large-memory": "Needs several gigabytes of memory",
}
SKIPPED_UNITS = {
    r"^unit/cluster/": "Run separately by `scripts.redis_suite.cluster`",
    r"^unit/tls": "Needs the suite's TLS mode",
}
# Matched against the body of a test.
SKIPPED_CODE = {
    r'(?i)get_nonloopback|set bind "?[*9]|migrate [\d.]+ 6379': OTHER_ADDRESS,
}

NO_FORK = "The test expects a forked child process, but shardis saves without forking."
FILE_LAYOUT = "The test accesses the RDB or AOF at Redis's path, but each shard has its own files."
TRACKING_LIMIT = "`tracking-table-max-keys` is divided among the shards."
HASH_TABLE = "The test inspects Redis's chained hash table, which shardis does not use."
EXPIRED_FIELDS = "The test expects expired hash fields to be counted until they are accessed."
LOG_LINE = "The test expects a specific line in the server log."
BUFFERS = "The test measures Redis's per-client buffers, which shardis allocates only on demand."
ONLY_WITH_SHARDS = (FILE_LAYOUT, TRACKING_LIMIT)  # causes that need more than one shard

# Tests that fail and then hang or break the rest of their file. They are not run, but count as
# failed. Matched against the test name.
DISRUPTIVE = {
    "^Data divergence can happen under default": (
        "An unknown command from the primary stops the link instead of being skipped."
    ),
    "^diskless replication child being killed|^replication child dies when parent": NO_FORK,
    "^WAITAOF local if AOFRW was postponed|^failed bgsave prevents writes": NO_FORK,
    "^Multi Part AOF can upgrade when when two redis share the same server dir$": (
        "A server locks its data directory, so two cannot share one."
    ),
    "^Don't rehash if redis has child process": NO_FORK,
    "^AOF multiple rewrite failures|^AOF rewrite doesn't open new aof": NO_FORK,
    "^AOF will (trigger limit when|open a temporary INCR)|^AOF enable during BGSAVE": NO_FORK,
    r"^AOF\+(LMPOP|ZMPOP)": FILE_LAYOUT,
    # When these tests fail, they leave active expiry disabled.
    r"^Lazy Expire - (fields are lazy deleted \(|HLEN does count|verify various)": EXPIRED_FIELDS,
    "^Test HSCAN with mostly expired fields": EXPIRED_FIELDS,
    "^Server is able to evacuate enough keys": TRACKING_LIMIT,
    "^Tracking invalidation message of eviction keys should be before response": (
        "The invalidation for an evicted key is sent after the reply."
    ),
    "^Client output buffer hard limit is enforced": (
        "The test fills the socket buffers a few bytes at a time, and times out before the limit."
    ),
}

# Matched against "unit: test name: first lines of the error".
FAILURES = {
    "Kill rdb child process if its dumping RDB is not useful": (
        "The test checks whether the forked child of a disk-based sync is killed or kept as a "
        "`BGSAVE`. shardis does not fork, and a sync never doubles as a save."
    ),
    "replica can handle EINTR.*WATCHDOG": (
        "The test waits for Redis's software watchdog to interrupt a blocking read. shardis loads "
        "without blocking, and `watchdog-period` has no effect."
    ),
    "WAITAOF replica copy before fsync.*Expected '1 1'": (
        "The test does not wait for the full sync, so its write can be part of the snapshot. The "
        "replica may then fsync that snapshot, and confirm it, before the expected timeout."
    ),
    "clients: watching clients.*Expected '[01]' to be equal to '[01]'": (
        "The test sends a burst of `INFO` calls, which can then show other clients' commands up to "
        "100 ms late."
    ),
    "MONITOR log blocked command only once": (
        "The test sends `BLPOP` and `INFO` on two connections without waiting in between. With "
        "several workers, either can run first."
    ),
    "oom-score-adj of background child|BGREWRITEAOF is delayed if BGSAVE.*reading reply": NO_FORK,
    "BITCOUNT with illegal arguments": "`BITCOUNT key start` is valid, as in Valkey.",
    "client evicted due to large multi buf": (
        "The test runs with the low `maxmemory-clients` that the failure of `client evicted due to "
        "percentage of maxmemory` has left behind."
    ),
    "avoid client eviction when client is freed": (
        "The test expects `PING` on one connection to finish after `GET` on others. A worker "
        "answers `PING` without waiting for the shard."
    ),
    "due to percentage of maxmemory.*(tot_mem >=|client_exists)|in right order.*client_mem >=": (
        "The test reads `CLIENT LIST` without waiting for another connection's input to arrive."
    ),
    "does not affect WATCH|when blocking against empty list|UNSUBSCRIBE without arguments": (
        "The test sends commands on two connections without waiting in between. With several "
        "workers, either can run first."
    ),
    "MIGRATE timeout actually works": (
        "The test does not wait for `DEBUG SLEEP` to begin. With several workers, a command on "
        "another connection can run first."
    ),
    r'(appendonly|dump\.rdb)\S*": no such file': FILE_LAYOUT,
    "^unit/(querybuf|replybufsize)|evict clients (in right order|only until below)": BUFFERS,
    "eviction due to .* client eviction: false": (
        "Client buffers count towards `maxmemory-clients`, but not towards `maxmemory`."
    ),
    "^integration/corrupt-dump: .*(not found in log|count_message_lines)": LOG_LINE,
    "Stacktraces generated on SIGALRM.*not found in|limit errors will.*count_log_message": LOG_LINE,
    "hash listpackex (with unordered TTL|field without TTL should not be followed)": (
        "The test expects a hash to be refused unless its fields are sorted by TTL. shardis does "
        "not depend on that order, and loads it."
    ),
    '^integration/corrupt-dump: .*(count_log_message|"pid" not known)': (
        "The test expects a corrupt payload to be accepted. shardis always validates payloads."
    ),
    "Crash report generated on DEBUG SEGFAULT": "`DEBUG` refuses to crash the server.",
    "No response for multi commands in pipeline": (
        "`DEBUG SLEEP` blocks the shards, but the workers keep answering commands such as `PING`."
    ),
    "Test child sending info": NO_FORK,
    "AOF enable/disable auto gc|AOF can produce consecutive sequence number": (
        "The test expects the file numbers left by earlier tests, which need a forked child."
    ),
    "^integration/aof-multi-part: .*count_message_lines": (
        "The test expects an error to be logged once, but several shards log it."
    ),
    "^integration/aof-multi-part: .*(check_file_exist|share the same server dir)": FILE_LAYOUT,
    "Truncate AOF to specific timestamp.*No such file": FILE_LAYOUT,
    "Generate timestamp annotations|appendfilename contains whitespaces": FILE_LAYOUT,
    "can start when no aof and no manifest|manifest contains the old AOF file name": (
        "The test finds the files that an earlier test left behind when it failed. It passes alone."
    ),
    "^unit/shutdown:": FILE_LAYOUT,
    "command-line hinting - latest server": "`COMMAND DOCS` includes the options of Redis 8.",
    "command-line hinting - no server": "The test needs `redis-cli` 7.4, and uses no server.",
    "async function flush rebuilds.*lazyfreed_objects|blocking FLUSHALL ASYNC.*lazyfreed_objects": (
        "The test expects `FLUSHALL SYNC` or `FUNCTION FLUSH ASYNC` to count in "
        "`lazyfreed_objects`. shardis counts the former only above 2 MB, and never the latter."
    ),
    "pubsub overhead and rehashing dict count|Redis can resize empty dict": HASH_TABLE,
    "arguments for 'dict-resizing'": HASH_TABLE,
    "lazy deleted and propagated to replicas.*HLEN": EXPIRED_FIELDS,
    "Test listpack converts to ht and active expiry works.*'listpackex'": EXPIRED_FIELDS,
    "Statistics - Hashes with HFEs: Hash field expiry statistics failed": (
        "Active expiry is still disabled, because the test before it failed."
    ),
    "ACL LOG entries are still present on update": (
        "Lowering `acllog-max-len` trims the ACL log at once. Redis waits for the next entry."
    ),
    "XREADGROUP ACK would propagate entries-read.*Expected '[12]?' to": (
        "The test reads from the replica without waiting for it to catch up."
    ),
    "SHUTDOWN NOSAVE can kill a timedout script.*Expected 'BUSY": (
        "An earlier test turns the AOF on, and does not wait for its first rewrite. Until that "
        "ends, `SHUTDOWN` needs `FORCE`, as in Redis."
    ),
    "Test listpack debug listpack": "`DEBUG LISTPACK` refuses a hash with field TTLs.",
    r"hash-field-expire: .*propagat.*Expected '(hdel|hpexpireat|\{select)": (
        "`HEXPIRE` is propagated without its condition, and expired fields as a single `HDEL`."
    ),
    "WAITAOF local (copy before fsync|wait and then stop aof|on server with aof disabled)": (
        "By default `WAITAOF` starts an fsync. The tests need `waitaof-forces-fsync no`."
    ),
    "PFCOUNT (updates cache|doesn't use expired key) on readonly replica": (
        "A replica does not cache `PFCOUNT`'s result, so that its data equals its primary's. The "
        "second test finds the key that the first one left behind."
    ),
    "before loading transferred RDB when full sync": (
        "The test interrupts a full sync with `SHUTDOWN`, which waits for that replica here. Redis "
        "does not wait while its replication offset is 0."
    ),
    "(state change during long script|allow-stale shebang|Lua stack leak).*not known in dict": (
        "The test promotes a replica while a script is busy. If that takes over a second, the "
        "primary may disconnect the script's client, which breaks the later tests."
    ),
    "Process title set": "The test expects the program to be named `redis-server`.",
    "EVAL does not leak|Verify Lua performs GC correctly.*to be less than": (
        "The test limits Lua's memory. shardis reports the sum over the interpreters of all "
        "processes."
    ),
    "SRANDMEMBER with a dict containing long chain": HASH_TABLE,
    "LATENCY of expire events": "Large values are freed in the background, so no spike occurs.",
    "FLUSHDB ASYNC can reclaim memory": "The data takes less memory than the test expects.",
    "EVAL timeout with slow verbatim Lua script from AOF": (
        "During `DEBUG LOADAOF`, other clients wait or get `-BUSY`, not `-LOADING`."
    ),
    "is the memory limit honoured|only allkeys-|should only remove volatile": (
        "`used_memory` includes a fixed overhead per shard that `maxmemory` does not count."
    ),
    "Regression test for #11715": TRACKING_LIMIT,
    "after UNSUBSCRIBE without arguments": (
        "The test publishes without waiting for the reply to another connection's unsubscribe."
    ),
}


def lookup(reasons: Mapping[str, str], text: str) -> str:
    """Return the value of the first regex in `reasons` that matches in `text`, or "" if none do."""
    return next((reason for pattern, reason in reasons.items() if re.search(pattern, text)), "")
