"""Predicts undeclared keys that are numbered by a counter, such as the jobs of a queue.

If a script wrote job:10 to job:19 in its last batch, and job:0 to job:9 in the one before, its next
batch locks job:20 and the following keys up front. That saves a round trip and an attempt.

Numbers that do not continue an earlier run predict nothing.
"""

cimport cython
from libc.stdint cimport int64_t

from protocol.numbers cimport format_int64, parse_int64

cdef enum:
    KEY_BYTES_MAX = 256
    DIGITS_MAX = 18
    PATTERNS_MAX = 256
    SCRIPTS_MAX = 256
    RUNS_MAX = 4                # of one pattern and command; with more, it is not a sequence
    GAP_MAX = 512               # between two batches
    PREDICTED_MAX = 1024        # keys per batch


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
    cdef dict runs              # script -> (pattern, command) -> a run's last number -> its pace

    def __cinit__(self):
        self.patterns = set()
        self.runs = {}

    def learn(self, set scripts not None, int64_t calls, list lacking not None,
              list written not None):
        """A batch with so many calls of these scripts had to lock `lacking` late.

        written: (key, command id). The commands tell the two ends of a short queue apart.
        """
        cdef dict numbers = {}, found = {}, before
        cdef int64_t number = 0
        cdef set some
        if len(self.patterns) >= PATTERNS_MAX or len(self.runs) >= SCRIPTS_MAX:
            self.patterns.clear()
            self.runs.clear()
        self.patterns.update([pattern_of(key, &number) for key in lacking[:PATTERNS_MAX]])
        for key, command in written:
            pattern = pattern_of(key, &number)
            if pattern is not None and pattern in self.patterns:
                (<set>numbers.setdefault((pattern, command), set())).add(number)
        for kind, some in numbers.items():
            starts = sorted([number for number in some if number - 1 not in some])
            if len(starts) <= RUNS_MAX:
                ends = sorted([number for number in some if number + 1 not in some])
                found[kind] = list(zip(starts, ends))
        for script in scripts:
            before = self.runs.get(script, {})
            self.runs[script] = {
                kind: {end: pace_of(start, end, before.get(kind, {}), calls) for start, end in runs}
                for kind, runs in found.items()}

    def predict(self, set scripts not None, int64_t calls):
        """The keys that a batch with so many calls of these scripts will probably use."""
        cdef dict ranges = {}
        cdef list keys = []
        cdef int64_t end, step, gap, number, first, last
        cdef char digits[24]
        for script in scripts:
            for (pattern, _), runs in self.runs.get(script, {}).items():
                for end, (step, gap) in runs.items():
                    last = end + gap + gap // 2 + step * calls
                    ranges.setdefault(pattern, set()).add((end + 1, last))
        for (prefix, suffix), some in ranges.items():
            number = 0
            for first, last in sorted(some):
                number = max(number, first)
                while number <= last and len(keys) < PREDICTED_MAX:
                    keys.append(<bytes>prefix + digits[:format_int64(digits, number)] + suffix)
                    number += 1
        return keys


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


cdef tuple pace_of(int64_t start, int64_t end, dict earlier_runs, int64_t calls):
    """A run's numbers per call, and the most that other workers took between two batches lately.

    A missing key costs far more than a spare one, so a wide gap fades slowly.
    """
    cdef int64_t earlier, gap
    for earlier, (_, gap) in reversed(earlier_runs.items()):
        if earlier < end and start - earlier <= GAP_MAX:
            return ((end - max(earlier, start - 1) + calls - 1) // calls,
                    max(start - 1 - earlier, gap * 7 // 8))
    return 0, 0
