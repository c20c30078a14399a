"""Libraries of functions; see functions.pxd."""

from lua.flags import NAMES
from protocol.errors import CommandError
from protocol.settings.words import bytes_of, split_words, text_of

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t

from lua.declared cimport flags_of_run
from lua.fingerprint cimport fingerprint
from lua.backoff cimport note_attempt, skip_attempt
from lua.interpreter cimport RUN_ENDED, Caller, Interpreter, Registrar
from protocol.buffer cimport Buffer
from protocol.native cimport unlikely
from protocol.numbers cimport parse_int64
from protocol.table cimport NativeTable
from shards.lane.handler cimport Arg

cdef bytes NOT_FOUND = b"ERR Function not found"
cdef bytes BAD_COUNT = b"ERR Bad number of keys provided"
cdef bytes TOO_MANY_KEYS = b"ERR Number of keys can't be greater than number of args"
cdef bytes NEGATIVE_KEYS = b"ERR Number of keys can't be negative"
cdef bytes BAD_NAME = (
    b"Library names can only contain letters, numbers, or underscores(_) and must be at least one "
    b"character long")
cdef frozenset NAME_BYTES = frozenset(
    b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_")


cdef bint is_name(bytes name):
    return len(name) > 0 and NAME_BYTES.issuperset(name)


class Library:
    """A library: its name, its code with the first line, and its functions by name."""

    def __init__(self, name, code, functions, initial_state):
        self.initial_state = initial_state      # a fingerprint of its variables
        self.name = name
        self.code = code
        self.functions = functions


def library_name(bytes code not None):
    """The name in a library's first line, and the length of that. Raises CommandError."""
    name = None
    if not code.startswith(b"#!"):
        raise CommandError(b"ERR Missing library metadata")
    end = code.find(b"\n")
    if end < 0:
        raise CommandError(b"ERR Invalid library metadata")
    words = split_words(text_of(code[:end]))
    if not words:
        raise CommandError(b"ERR Invalid library metadata")
    engine, *parts = [bytes_of(word) for word in words]
    engine = engine[2:]
    for part in parts:
        if part[:5].lower() != b"name=":
            raise CommandError(b"ERR Invalid metadata value given: %b" % part)
        if name is not None:
            raise CommandError(
                b"ERR Invalid metadata value, name argument was given multiple times")
        name = part[5:]
    if name is None:
        raise CommandError(b"ERR Library name was not given")
    if not is_name(name):
        raise CommandError(b"ERR " + BAD_NAME)
    if engine.lower() != b"lua":
        raise CommandError(b"ERR Engine '%b' not found" % engine)
    return name, end


@cython.final
cdef class Function:
    """A function that FCALL can call."""

    @property
    def flag_names(self):
        return [name for name, flag in NAMES.items() if self.flags & flag]


cdef object state_of(Functions functions, dict some):
    references = [(<Function>function).reference for function in some.values()]
    return fingerprint(functions.interpreter.machine.state, references)


cdef bint has_changed(Functions functions, library) except -1:
    return not library.initial_state or state_of(
        functions, library.functions) != library.initial_state


cdef int reset_variables(Functions functions, library) except -1:
    """Run a library's code again, unless its variables are as that left them."""
    cdef bint limited = functions.limited
    cdef Function function, fresh
    if has_changed(functions, library):
        functions.limited = False
        try:
            reloaded = functions.compile(library.code)
        finally:
            functions.limited = limited
        for name, function in library.functions.items():
            fresh = reloaded.functions.get(name, function)
            function.reference, fresh.reference = fresh.reference, function.reference
        functions.release(reloaded.functions.values())
        library.initial_state = reloaded.initial_state
    for function in library.functions.values():
        function.is_suspect = False
    return 0


@cython.final
cdef class Functions(Registrar):
    """The libraries of one process."""

    def __init__(self, NativeTable table not None, Caller caller not None, size_t bytes_max):
        self.table = table
        self.caller = caller
        self.bytes_max = bytes_max
        self.flush()

    def flush(self):
        """Forget all libraries."""
        self.interpreter = None
        self.libraries = {}
        self.by_name = {}

    @property
    def used(self):
        """Bytes that their interpreter has."""
        return 0 if self.interpreter is None else self.interpreter.used

    @property
    def codes(self):
        """The libraries as FUNCTION LOAD takes them: what a snapshot has to keep."""
        return [library.code for library in self.libraries.values()]

    def function(self, bytes name not None):
        """A function by its name, in any case; or None."""
        return self.by_name.get(name.lower())

    cdef bytes register(self, bytes name, bytes description, uint32_t flags, int reference):
        """Add a function to the library that is loaded; why not, or None."""
        cdef Function function
        if not is_name(name):
            return BAD_NAME
        if name in self.registered:
            return b"Function already exists in the library"
        function = Function.__new__(Function)
        function.name = name
        function.description = description
        function.flags = flags
        function.reference = reference
        self.registered[name] = function
        return None

    cdef object compile(self, bytes code):
        """Run a library's code, which registers its functions. Raises CommandError."""
        cdef Function function
        name, end = library_name(code)
        if self.interpreter is None:
            self.interpreter = Interpreter(self.table, self.caller, self.bytes_max, True)
        self.registered = {}
        try:
            self.interpreter.load_library(
                self, PyBytes_AS_STRING(code) + <Py_ssize_t>end, PyBytes_GET_SIZE(code) - end,
                self.limited)
            if not self.registered:
                raise CommandError(b"ERR No functions registered")
        except CommandError:
            self.release(self.registered.values())
            raise
        for function in self.registered.values():
            function.code, function.library = code, name
        return Library(name, code, self.registered, state_of(self, self.registered))

    def stateful(self):
        """The names of the libraries whose variables differ from those at their load. O(values)"""
        return [
            name for name, library in self.libraries.items()
            if not any([(<Function>one).is_suspect for one in library.functions.values()])
            and has_changed(self, library)
        ]

    def discard_run(self, bytes name not None):
        """A run of this function was rolled back, so its library's variables must not be used."""
        cdef Function function = self.by_name.get(name.lower())
        if function is not None and not function.is_suspect:
            for function in self.libraries[function.library].functions.values():
                function.is_suspect = True

    cdef int release(self, functions) except -1:
        cdef Function function
        for function in functions:
            self.interpreter.forget(function.reference)
        return 0

    def load(self, bytes code not None, bint replace):
        """FUNCTION LOAD: the library's name. Raises CommandError, and nothing is changed then."""
        name, _ = library_name(code)
        if name in self.libraries and not replace:
            raise CommandError(b"ERR Library '%b' already exists" % name)
        library = self.compile(code)
        try:
            self.join([library], replace)
        except CommandError:
            self.release(library.functions.values())
            raise
        return name

    def restore(self, list codes not None, bytes policy not None):
        """FUNCTION RESTORE: several libraries at once, or none of them. Raises CommandError."""
        cdef Functions fresh
        if policy == b"FLUSH":
            fresh = Functions(self.table, self.caller, self.bytes_max)
            fresh.limited = self.limited
            for code in codes:
                fresh.load(code, False)
            self.interpreter = fresh.interpreter
            self.libraries = fresh.libraries
            self.by_name = fresh.by_name
            return
        libraries = [self.compile(code) for code in codes]
        try:
            for library in libraries:
                if library.name in self.libraries and policy != b"REPLACE":
                    raise CommandError(b"ERR Library %b already exists" % library.name)
            self.join(libraries, True)
        except CommandError:
            for library in libraries:
                self.release(library.functions.values())
            raise

    cdef int join(self, list libraries, bint replace) except -1:
        """Add libraries in the place of those with their names, unless functions collide."""
        added = {}
        replaced = [
            self.libraries[library.name] for library in libraries if library.name in self.libraries
        ]
        removed = {name.lower() for library in replaced for name in library.functions}
        for library in libraries:
            for name, function in library.functions.items():
                lower = name.lower()
                if lower in added or (lower in self.by_name and lower not in removed):
                    raise CommandError(b"ERR Function %b already exists" % name)
                added[lower] = function
        for library in replaced:
            self.release(library.functions.values())
        for lower in removed:
            del self.by_name[lower]
        self.by_name.update(added)
        self.libraries.update({library.name: library for library in libraries})
        return 0

    def delete(self, bytes name not None):
        """FUNCTION DELETE. Raises CommandError."""
        library = self.libraries.pop(name, None)
        if library is None:
            raise CommandError(b"ERR Library not found")
        for function in library.functions:
            del self.by_name[function.lower()]
        self.release(library.functions.values())

    cdef int evaluate(self, const Arg *args, uint32_t argc, bint read_only, uint8_t resp,
                      Buffer *out) except -1:
        cdef Function function
        cdef int64_t keys
        cdef uint32_t flags
        cdef int result
        name = PyBytes_FromStringAndSize(args[1].data, args[1].length)
        function = self.by_name.get(name)
        if function is None:
            function = self.by_name.get(name.lower())
            if function is None:
                raise CommandError(NOT_FOUND)
        if not parse_int64(args[2].data, args[2].length, &keys):
            raise CommandError(BAD_COUNT)
        if keys > <int64_t>argc - 3:
            raise CommandError(TOO_MANY_KEYS)
        if keys < 0:
            raise CommandError(NEGATIVE_KEYS)
        flags = flags_of_run(
            function.flags, read_only, self.cluster, self.is_full, self.caller.refused_writes,
            self.caller.refused_data)
        if self.may_move and unlikely(skip_attempt(&function.backoff)):
            return RUN_ENDED
        if unlikely(function.is_suspect):
            reset_variables(self, self.libraries[function.library])
        result = self.interpreter.run(
            function.reference, PyBytes_AS_STRING(function.name), flags, args + 3, <uint32_t>keys,
            args + 3 + keys, argc - 3 - <uint32_t>keys, resp, out,
        )
        if unlikely(result == RUN_ENDED):
            self.discard_run(name)
        if self.may_move and self.caller.stop_error is None:
            note_attempt(&function.backoff, result == RUN_ENDED)
        return result
