"""Scripts by text and digest; see scripts.pxd."""

import hashlib

from lua.flags import ScriptFlags, script_flags
from protocol.errors import NOT_INTEGER, CommandError
from protocol.version import REPORTED

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t
from libc.string cimport memcmp, memcpy

from actors.ipc.page cimport atomic_add
from actors.ipc.rounds cimport Rounds
from actors.ipc.script_removals cimport script_removals
from lua.declared cimport flags_of_run
from lua.backoff cimport note_attempt, skip_attempt
from lua.interpreter cimport RUN_ENDED, Caller, Interpreter
from lua.machine cimport SCRIPT_CROSS_SLOT, SCRIPT_EVAL, SCRIPT_READ_ONLY
from protocol.buffer cimport Buffer
from protocol.native cimport likely, unlikely
from protocol.numbers cimport parse_int64
from protocol.table cimport NativeTable
from shards.lane.handler cimport Arg

cdef enum:
    DIGEST_BYTES = 40
    SCRIPT_BYTES = 420          # of a Script, its digest, and its places in two dictionaries
    RECENT_BITS = 6
    EVICTABLE_MAX = 500         # as in Redis 7.4

cdef uint32_t COMPATIBLE = ScriptFlags.COMPATIBLE
cdef bytes NO_SCRIPT = b"NOSCRIPT No matching script. Please use EVAL."
cdef bytes TOO_MANY_KEYS = b"ERR Number of keys can't be greater than number of args"
cdef bytes NEGATIVE_KEYS = b"ERR Number of keys can't be negative"


cdef inline uint32_t place_of(const Arg *name) noexcept nogil:
    """Where a text or a digest is in `recent`: by its length and its middle."""
    cdef uint32_t middle = 0
    if likely(name.length >= sizeof(middle)):
        memcpy(&middle, name.data + (name.length - sizeof(middle)) // 2, sizeof(middle))
    return ((middle ^ <uint32_t>name.length) * <uint32_t>0x9E3779B1) >> (32 - RECENT_BITS)


cdef void note_removal(Caller caller) noexcept:
    if caller.rounds is not None:
        atomic_add(script_removals(<Rounds>caller.rounds), 1)


@cython.final
cdef class Script:
    """A compiled script."""


@cython.final
cdef class Scripts:
    """The scripts of one interpreter, which is made anew when they are flushed."""

    def __init__(self, NativeTable table not None, Caller caller not None, size_t bytes_max):
        self.table = table
        self.caller = caller
        self.bytes_max = bytes_max
        self.flush()

    def flush(self):
        """SCRIPT FLUSH: forget all of them, and whatever they have left behind."""
        note_removal(self.caller)
        self.interpreter = Interpreter(self.table, self.caller, self.bytes_max)
        self.by_digest = {}
        self.by_text = {}
        self.evictable = set()
        self.recent = [None] * (1 << RECENT_BITS)
        self.text_bytes = 0

    def load(self, bytes text not None):
        """SCRIPT LOAD: the digest. Raises CommandError."""
        cdef Script script = self.add(text, False)
        self.evictable.discard(script)
        return script.digest

    def add(self, bytes text not None, bint is_evictable=True):
        """Cache a script, as EVAL does. Raises CommandError. O(its length + EVICTABLE_MAX)"""
        cdef Script script = self.by_text.get(text)
        if script is not None:
            self.touch(script)
            return script
        flags, length = script_flags(text)
        script = Script.__new__(Script)
        script.function = self.interpreter.compile(
            PyBytes_AS_STRING(text) + <Py_ssize_t>length, PyBytes_GET_SIZE(text) - length,
            b"@user_script")
        script.flags = flags
        script.text = text
        script.digest = hashlib.sha1(text).hexdigest().encode()
        self.by_text[text] = self.by_digest[script.digest] = script
        self.text_bytes += len(text)
        self.touch(script)
        if is_evictable and REPORTED.has_74:
            self.evictable.add(script)
            if len(self.evictable) > EVICTABLE_MAX:
                self.evict()
        return script

    cdef void touch(self, Script script) noexcept:
        self.uses += 1
        script.used_at = self.uses

    cdef int evict(self) except -1:
        """Forget the least recently used of the evictable scripts."""
        cdef Script script, oldest = None
        for script in self.evictable:
            if oldest is None or script.used_at < oldest.used_at:
                oldest = script
        note_removal(self.caller)
        self.evictable.remove(oldest)
        del self.by_text[oldest.text], self.by_digest[oldest.digest]
        self.recent = [None if other is oldest else other for other in self.recent]
        self.text_bytes -= len(oldest.text)
        self.evicted += 1
        return self.interpreter.forget(oldest.function)

    def export(self, int64_t bytes_max):
        """Up to `bytes_max` of (text, is evictable), starting with those of SCRIPT LOAD."""
        found = []
        for script in sorted(self.by_digest.values(), key=self.evictable.__contains__):
            bytes_max -= len(script.text) + DIGEST_BYTES
            if bytes_max < 0:
                break
            found.append((script.text, script in self.evictable))
        return found

    def text_of(self, bytes digest not None):
        """The text of a known script, by its digest in any case; else None."""
        cdef Script script = self.by_digest.get(digest.lower())
        return None if script is None else script.text

    def flags_of(self, bytes digest not None):
        """What a known script declares (ScriptFlags), by its digest in any case; or None.

        This counts as a use, since the script is about to run, maybe in another process.
        """
        cdef Script script = self.by_digest.get(digest.lower())
        if script is None:
            return None
        self.touch(script)
        return script.flags

    @property
    def bytes(self):
        """The texts, and what is kept of each besides."""
        return self.text_bytes + len(self.by_digest) * SCRIPT_BYTES

    def __len__(self):
        return len(self.by_digest)

    cdef Script script(self, const Arg *args, int how):
        """For one that is called again and again, neither a copy nor a hash of it is made."""
        cdef uint32_t place = place_of(&args[1])
        cdef Script script = self.recent[place]
        cdef bytes name
        if likely(script is not None):
            name = script.digest if how & EVALUATE_DIGEST else script.text
            if likely(<size_t>PyBytes_GET_SIZE(name) == args[1].length
                      and memcmp(PyBytes_AS_STRING(name), args[1].data, args[1].length) == 0):
                return script
        script = self.find(args, how)
        self.recent[place] = script
        return script

    cdef Script find(self, const Arg *args, int how):
        cdef bytes name
        cdef Script script
        if how & EVALUATE_DIGEST:
            name = PyBytes_FromStringAndSize(args[1].data, args[1].length)
            script = self.by_digest.get(name)
            if unlikely(script is None):
                script = self.by_digest.get(name.lower())
                if script is None:
                    raise CommandError(NO_SCRIPT)
            return script
        name = PyBytes_FromStringAndSize(args[1].data, args[1].length)
        script = self.by_text.get(name)
        return script if likely(script is not None) else self.add(name)

    cdef int evaluate(self, const Arg *args, uint32_t argc, int how, uint8_t resp,
                      Buffer *out) except -1:
        cdef int64_t keys
        cdef Script script
        cdef uint32_t flags = SCRIPT_EVAL
        cdef int result
        if how & EVALUATE_DIGEST and args[1].length != DIGEST_BYTES:
            raise CommandError(NO_SCRIPT)
        if not parse_int64(args[2].data, args[2].length, &keys):
            raise CommandError(NOT_INTEGER)
        if keys > <int64_t>argc - 3:
            raise CommandError(TOO_MANY_KEYS)
        if keys < 0:
            raise CommandError(NEGATIVE_KEYS)
        script = self.script(args, how)
        self.touch(script)
        if how & EVALUATE_READ_ONLY:
            flags |= SCRIPT_READ_ONLY
        if likely(script.flags & COMPATIBLE):
            if unlikely(self.caller.refused_data is not None):
                raise CommandError(self.caller.refused_data)
            flags |= SCRIPT_CROSS_SLOT
        else:
            flags |= flags_of_run(
                script.flags, how & EVALUATE_READ_ONLY != 0, self.cluster, self.is_full,
                self.caller.refused_writes, self.caller.refused_data)
        if self.may_move and unlikely(skip_attempt(&script.backoff)):
            return RUN_ENDED
        result = self.interpreter.run(
            script.function, PyBytes_AS_STRING(script.digest), flags, args + 3, <uint32_t>keys,
            args + 3 + keys, argc - 3 - <uint32_t>keys, resp, out,
        )
        if self.may_move and self.caller.stop_error is None:
            note_attempt(&script.backoff, result == RUN_ENDED)
        return result
