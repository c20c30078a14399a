"""See request_sampler.pxd."""

from protocol.commands import F

cimport cython
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memchr

from protocol.table cimport CommandSpec, has_one_key
from shards.keyspace.keyspace cimport (
    Entry, Keyspace, entry_key, store_entry_footprint, store_random_entry,
)
from shards.lane.handler cimport Arg, Argv

cdef enum:
    STRIDE = 31                 # a prime, so that a repeating sequence is seen whole
    BURST_COMMANDS = 4096
    BURST_COMPOUND = 48
    REQUESTS_MAX = 4096
    KEY_BYTES_MAX = 256         # longer names are truncated

cdef uint32_t FLAG_INTERNAL = F.INTERNAL
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS


cdef list keyless_call(const CommandSpec *spec, const Argv *argv):
    """The first words of a script call that declares no keys, or None for any other command."""
    cdef uint32_t i
    if not (spec.flags & FLAG_SCRIPT and argv.argc > 2 and argv.args[2].length == 1
            and argv.args[2].data[0] == c"0"):
        return None
    return [argv.args[i].data[:min(argv.args[i].length, <size_t>KEY_BYTES_MAX)]
            for i in range(min(argv.argc, <uint32_t>KEYS_MAX))]


@cython.final
cdef class RequestSampler:
    def __cinit__(self, double ticks_per_ms):
        self.us_per_tick = 1000 / ticks_per_ms
        self.requests = []
        self.until_simple = STRIDE

    def begin(self):
        """Start a burst."""
        self.commands_left = BURST_COMMANDS
        self.compound_left = BURST_COMPOUND
        self.watched = None

    def skip(self, uint32_t requests):
        """Let this many requests pass before the current burst records any."""
        self.commands_left += requests

    def take(self):
        """Return the new requests.

        Each is (command IDs, those that had several keys, is an EXEC, follows WATCH, commands,
        microseconds, weight, keys, and the arguments of a script without KEYS or None).
        """
        requests, self.requests = self.requests, []
        return requests

    cdef int note(self, const CommandSpec *spec, const Argv *argv, bint nested, bint in_exec,
                  const uint64_t *clock) except -1:
        cdef uint32_t i
        watched, self.watched = self.watched, None
        if spec.flags & FLAG_INTERNAL or (nested and self.keys is None):
            return SKIPPED
        if not nested:
            if self.keys is not None:
                if self.clock[0] >= self.clock_before:      # CONFIG RESETSTAT zeroes it
                    self.ticks += self.clock[0] - self.clock_before
                # The commands of an EXEC are adjacent in memory. Two blocks have headers between.
                if not in_exec or argv.raw != self.exec_next:
                    self.finish()
            if self.keys is None:
                if in_exec and argv.raw == self.exec_next:      # the rest of a skipped EXEC
                    self.exec_next = argv.raw + argv.raw_length
                    return SKIPPED
                if self.commands_left > BURST_COMMANDS:
                    self.commands_left -= 1
                    self.exec_next = argv.raw + argv.raw_length if in_exec else NULL
                    return SKIPPED
                if (self.commands_left == 0 or self.compound_left == 0
                        or len(self.requests) >= REQUESTS_MAX):
                    return BURST_OVER
                self.commands_left -= 1
                if in_exec or not has_one_key(spec):
                    self.compound_left -= 1
                    self.weight = 1
                else:
                    self.until_simple -= 1
                    if self.until_simple:
                        return SKIPPED
                    self.weight = self.until_simple = STRIDE
                self.keys, self.ids = {}, {}
                self.is_watched = watched is not None
                for key in (watched or ())[:KEYS_MAX]:
                    self.keys[key[:KEY_BYTES_MAX]] = None
                self.arguments = None if in_exec else keyless_call(spec, argv)
                self.commands = self.ticks = 0
            self.exec_next = argv.raw + argv.raw_length if in_exec else NULL
            self.clock, self.clock_before = clock, clock[0]
        self.commands += 1
        self.latest_id, self.latest_keys = spec.id, 0
        self.ids.setdefault(self.latest_id, False)
        if spec.incomplete:     # a pattern, as of SORT GET, stands for the keys that it matches
            for i in range(2, argv.argc):
                if argv.args[i].length > 1 and memchr(argv.args[i].data, c"*", argv.args[i].length):
                    self.add_key(&argv.args[i])
        return WANTS_KEYS if len(self.keys) < KEYS_MAX or not has_one_key(spec) else SKIPPED

    cdef int add_key(self, const Arg *key) except -1:
        self.latest_keys += 1
        if self.latest_keys == 2:
            self.ids[self.latest_id] = True
        if len(self.keys) < KEYS_MAX:
            self.keys[key.data[:min(key.length, <size_t>KEY_BYTES_MAX)]] = None
        return 0

    cdef bint is_recording(self) noexcept:
        return self.commands_left and self.compound_left

    cdef int finish(self) except -1:
        self.requests.append((
            list(self.ids), [id for id, is_wide in self.ids.items() if is_wide],
            self.exec_next != NULL, self.is_watched, self.commands, self.ticks * self.us_per_tick,
            self.weight, list(self.keys), self.arguments,
        ))
        self.keys = self.ids = None
        self.exec_next = NULL
        return 0


def stored_keys(Keyspace keyspace not None, int databases, int count):
    """The names and sizes of about `count` random keys, without side effects. O(count)"""
    cdef const Entry *entry
    cdef const char *name
    cdef size_t length
    cdef list found = []
    total = keyspace.total_size
    for database in range(databases if total else 0):
        for _ in range(round(count * keyspace.size(database) / total)):
            entry = store_random_entry(keyspace.store, keyspace.number(database), False)
            if entry != NULL:
                name = entry_key(entry, &length)
                found.append((name[:min(length, <size_t>KEY_BYTES_MAX)],
                              store_entry_footprint(keyspace.store, entry)))
    return found
