"""The command table compiled to C arrays, for the scanner: name to id, arity, keys, place."""

from libc.stdint cimport int16_t, int32_t, int64_t, uint8_t, uint16_t, uint32_t

from protocol.resp cimport Span

cdef enum KeyMode:
    KEYS_NONE = 0
    KEYS_RANGE = 1      # first, last, step: one range spec
    KEYS_DECLARED = 2   # several specs, count_at or keyword: keys_extract() decides

cdef enum:
    UNKNOWN_COMMAND = -1
    UNKNOWN_SUBCOMMAND = -2

cdef struct CommandSpec:
    uint16_t id
    int16_t arity
    uint32_t flags          # protocol.commands.F
    uint8_t place           # protocol.commands.Place
    uint8_t key_mode
    int16_t key_first
    int16_t key_last        # negative counts from the end, as in COMMAND INFO
    int16_t key_step
    uint8_t route_at
    uint8_t incomplete      # its specs do not name all keys: with options it may need any
    uint8_t strategy        # Strategy (cross.pxd)
    uint8_t traits          # Trait bits (cross.pxd)
    uint8_t is_container    # has subcommands: argument 1 selects one
    uint8_t is_subcommand   # its name is "container|sub": never found by argument 0 alone
    uint8_t extractor       # KeyExtractor
    uint8_t key_spec_count
    uint8_t logging         # CommandLogging
    uint16_t key_spec_first # index into key_specs
    uint8_t key_access      # KeyAccess of its only key spec
    uint8_t channels        # ChannelUse
    uint8_t renamed         # clients know it by another name, or not at all

cdef inline bint takes(const CommandSpec *spec, uint32_t argc) noexcept nogil:
    """Whether a command can have so many arguments, its name included."""
    return argc == <uint32_t>spec.arity if spec.arity > 0 else argc >= <uint32_t>-spec.arity


cdef inline bint has_one_key(const CommandSpec *spec) noexcept:
    return spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last


cdef enum KeyAccess:        # bits: what a command does with a key, by Redis's key-spec flags
    ACCESS_READ = 1         # its value, or a part of it, is seen
    ACCESS_WRITE = 2
    ACCESS_BOTH = 3
    ACCESS_VARIES = 4       # it has several key specs
    ACCESS_OF_SET = 8       # its arguments decide
    ACCESS_OF_BITFIELD = 16

cdef enum ChannelUse:       # which arguments are pub/sub channels that a user must be allowed
    CHANNELS_NONE = 0
    CHANNELS_FIRST = 1
    CHANNELS_ALL = 2
    CHANNELS_PATTERNS = 3   # all, and each is a pattern

cdef enum CommandLogging:   # bits
    LOG_VERBATIM = 1        # it may be logged as it came
    LOG_APART = 2           # keys that expire on its way are logged one by one

cdef enum KeyExtractor:
    EXTRACT_BY_SPECS = 0
    EXTRACT_SORT = 1        # the specs of these two cannot say where all keys are
    EXTRACT_MIGRATE = 2

cdef struct KeySpec:        # one protocol.commands.Keys that names real keys
    int16_t first           # with a keyword: where its search starts, negative from the end
    int16_t last            # with a keyword: from the first key on, negative from the end
    int16_t step
    int16_t count_at        # 0: a range
    int16_t limit
    uint8_t access          # KeyAccess
    uint8_t keyword_length  # 0: none
    char keyword[15]        # upper case

cdef class NativeTable:
    cdef CommandSpec *specs         # owned; indexed by id
    cdef uint32_t count
    cdef uint16_t *index  # owned; open addressing by the folded name, value id + 1, 0 empty
    cdef uint32_t index_mask
    cdef KeySpec *key_specs         # owned; those of one command are together
    cdef char *names                # owned; folded, 32 bytes each, NUL padded, "container|sub"
    cdef readonly object table      # protocol.commands.CommandTable

    # Id of the command whose name is spans[0] (and spans[1] for containers), in any case. O(1).
    cdef int32_t lookup(self, const char *command, const Span *spans, uint32_t argc) noexcept nogil
    # Indexes (into spans) of the keys of a command; returns how many, -1 when the arguments are
    # invalid for its specs. At most `size` are written. Works for every KeyMode.
    cdef int32_t key_indexes(self, int32_t id, const char *command,
                             const Span *spans, uint32_t argc,
                             uint32_t *indexes, uint32_t size) noexcept nogil

    # The same with the access to each key, as ACL rules see it; 0: any pattern will do. Invalid
    # arguments have no keys: the command refuses them. `accesses` has the size of `indexes`.
    cdef int32_t key_accesses(self, int32_t id, const char *command, const Span *spans,
                              uint32_t argc, uint32_t *indexes, uint8_t *accesses,
                              uint32_t size) noexcept nogil

    cdef int32_t find(self, const char *name, size_t n) noexcept nogil
    cdef int compile_name(self, uint32_t id) except -1
    cdef int64_t compile_command(self, uint32_t id, uint32_t first_spec) except -1
    cdef int compile_keys(self, KeySpec *spec, declared, keys) except -1


cdef class Arguments:
    """A list of arguments in the form the scanner leaves them in."""

    cdef bytes joined
    cdef const char *data
    cdef Span *spans
    cdef uint32_t count
