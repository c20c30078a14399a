"""Predicts undeclared keys that are numbered by a counter, such as the jobs of a queue.

If a script wrote job:10 to job:19 in its last batch, and job:0 to job:9 in the one before, its next
batch locks job:20 and the following keys up front. That saves a round trip and a rehearsal. Numbers
that do not continue an earlier run predict nothing.
"""

cimport cython
from libc.stdint cimport int64_t

from protocol.numbers cimport format_int64, parse_int64

cdef enum:
    KEY_BYTES_MAX = 256
    DIGITS_MAX = 18
    PATTERNS_MAX = 256
    SCRIPTS_MAX = 256
    RUNS_MAX = 4                # of one pattern in one batch; with more, it is not a sequence
    STEP_MAX = 512              # between two batches
    PREDICTED_MAX = 1024        # keys per script


cdef tuple pattern_of(bytes key, int64_t *number):
    """The text before and after a key's last number; None if it has none."""
    cdef const char *text = key
    cdef Py_ssize_t start, end = len(key)
    if end > KEY_BYTES_MAX:
        return None
    while end and not c"0" <= text[end - 1] <= c"9":
        end -= 1
    start = end
    while start and c"0" <= text[start - 1] <= c"9":
        start -= 1
    if not (0 < end - start <= DIGITS_MAX and parse_int64(text + start, end - start, number)):
        return None
    return text[:start], text[end:len(key)]


@cython.final
cdef class Sequences:
    """Scripts are given by their hashes. A full table is emptied."""

    cdef set patterns
    cdef dict runs              # script -> pattern -> last number of a run -> its step, or 0

    def __cinit__(self):
        self.patterns = set()
        self.runs = {}

    def learn(self, set scripts not None, list lacking not None, list written not None):
        """A batch of these scripts had to lock `lacking` late, and has written `written`."""
        cdef dict numbers = {}, ends = {}, before
        cdef int64_t number = 0
        cdef set some
        if len(self.patterns) >= PATTERNS_MAX or len(self.runs) >= SCRIPTS_MAX:
            self.patterns.clear()
            self.runs.clear()
        self.patterns.update([pattern_of(key, &number) for key in lacking[:PATTERNS_MAX]])
        for key in written:
            pattern = pattern_of(key, &number)
            if pattern is not None and pattern in self.patterns:
                if pattern not in numbers:
                    numbers[pattern] = set()
                (<set>numbers[pattern]).add(number)
        for pattern, some in numbers.items():
            ends[pattern] = [number for number in some if number + 1 not in some]
        for script in scripts:
            before = self.runs.get(script, {})
            self.runs[script] = {
                pattern: {end: step_to(end, before.get(pattern, {})) for end in last}
                for pattern, last in ends.items() if len(last) <= RUNS_MAX}

    def predict(self, set scripts not None):
        """The keys that the next batch of these scripts will probably use."""
        cdef dict numbers = {}
        cdef int64_t end, step, number, left
        cdef char digits[24]
        for script in scripts:
            left = PREDICTED_MAX
            for pattern, runs in self.runs.get(script, {}).items():
                for end, step in runs.items():
                    step = min(step + step // 2, left)
                    left -= step
                    numbers.setdefault(pattern, set()).update(range(end + 1, end + 1 + step))
        return [<bytes>prefix + digits[:format_int64(digits, number)] + <bytes>suffix
                for (prefix, suffix), some in numbers.items() for number in some]


def successors(list keys not None, int64_t count):
    """Up to `count` numbered keys after the lowest and the highest of each pattern in `keys`."""
    cdef dict numbers = {}
    cdef int64_t number = 0
    cdef list found = []
    for key in keys:
        pattern = pattern_of(key, &number)
        if pattern is not None:
            numbers.setdefault(pattern, []).append(number)
    for (prefix, suffix), some in numbers.items():
        count = min(count, PREDICTED_MAX // (2 * len(numbers)))
        following = {end + step for end in (min(some), max(some)) for step in range(1, count + 1)}
        found += [b"%b%d%b" % (prefix, one, suffix) for one in sorted(following)]
    return found


cdef int64_t step_to(int64_t end, dict earlier_runs) except -1:
    """How far a run has advanced per batch lately, at most; 0 if it continues none.

    Batches vary in size, and a missing key costs far more than a spare one. So a long step fades
    slowly.
    """
    cdef int64_t earlier, earlier_step, step = 0
    for earlier, earlier_step in earlier_runs.items():
        if 0 < end - earlier <= STEP_MAX:
            step = max(step, end - earlier, earlier_step * 7 // 8)
    return step
