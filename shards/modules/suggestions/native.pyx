"""The suggestion dictionary type: its hooks, RediSearch's RDB layout, and the FT.SUG* handlers."""

cimport cython
from libc.stdint cimport UINT32_MAX, uint8_t, uint32_t, uint64_t
from libc.string cimport memchr, memset

from persistence.migration.streaming cimport Receiver, register_streaming
from persistence.rdb.module_io cimport (
    load_double, load_failed, load_string, load_unsigned, save_bytes, save_double,
    save_string_header, save_unsigned,
)
from persistence.rdb.reader cimport Reader, Text, is_dry_run, read_length, text_free
from protocol.buffer cimport Buffer, buffer_free
from protocol.numbers cimport parse_double
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport fail, fail_arity, fail_quoting
from shards.commands.common_native cimport is_word, raise_wrong_type
from shards.keyspace.entry cimport Entry, EntryType, entry_type
from shards.keyspace.store cimport store_delete, store_read, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.memory.allocation cimport Pool, malloc_usable_size
from shards.modules.sketch.handlers cimport (
    create_key, mark_changed, pool_of, reply_double, value_if,
)
from shards.modules.suggestions.completion cimport (
    HEAD_CHARACTERS_MAX, PREFIX_BYTES_MAX, PREFIX_CHARACTERS_MAX, Candidate, Completion, complete,
    read_head,
)
from shards.modules.suggestions.dictionary cimport (
    NODES_PER_PART, Bytes, Dictionary, Node, before_change, compare_texts, dictionary_find,
    dictionary_free, dictionary_new, dictionary_put, dictionary_remove, dictionary_revert,
    is_storable, node_new, payload_of, summarize, text_of,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

from persistence.migration.streaming import piece_finders
from protocol.errors import CommandError

cdef enum:
    WITH_DOCUMENT_COUNTS = 2    # the encoding version; suggestions have no use for them
    DEFAULT_RESULTS = 5
    TRIM_FACTOR = 10

cdef struct Format:             # of FT.SUGGET's reply
    bint trims
    bint has_scores
    bint has_payloads


cdef inline Bytes until_nul(const void *data, size_t n) noexcept:
    cdef const char *end = <const char *>memchr(data, 0, n) if n else NULL
    return Bytes(<const char *>data, n if end == NULL else <size_t>(end - <const char *>data))


cdef void release(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    dictionary_free(pool, <Dictionary *>value)


cdef Node *copy_tree(Pool *pool, Dictionary *target, const Node *node) noexcept nogil:
    if node == NULL:
        return NULL
    cdef Node *copied = node_new(
        pool, target, node.slot, text_of(node), node.score, payload_of(node))
    copied.priority = node.priority
    copied.children[0] = copy_tree(pool, target, node.children[0])
    copied.children[1] = copy_tree(pool, target, node.children[1])
    return summarize(copied)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Dictionary *dictionary = <const Dictionary *>value
    cdef Dictionary *copied = dictionary_new(pool, dictionary.count)
    copied.count = dictionary.count
    copied.root = copy_tree(pool, copied, dictionary.root)
    return copied


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Dictionary *dictionary = <const Dictionary *>value
    return malloc_usable_size(value) + malloc_usable_size(dictionary.slots) + dictionary.node_bytes


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Dictionary *>value).count


cdef void save_terminated(Encoder *encoder, Bytes text) noexcept nogil:
    save_string_header(encoder, text.n + 1)
    save_bytes(encoder, text.data, text.n)
    save_bytes(encoder, b"\0", 1)


cdef void save_node(Encoder *encoder, const Node *node) noexcept nogil:
    save_terminated(encoder, text_of(node))
    save_double(encoder, node.score)
    save_terminated(encoder, payload_of(node))


cdef void save_tree(Encoder *encoder, const Node *node) noexcept nogil:
    if node != NULL:
        save_tree(encoder, node.children[0])
        save_node(encoder, node)
        save_tree(encoder, node.children[1])


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    """Sorted, unlike the parts, so that equal dictionaries have equal dumps."""
    encode_part(encoder, value, 0)
    save_tree(encoder, (<const Dictionary *>value).root)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return 1 + ((<const Dictionary *>value).count + NODES_PER_PART - 1) // NODES_PER_PART


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    cdef const Dictionary *dictionary = <const Dictionary *>value
    cdef size_t slot, end = <size_t>part * NODES_PER_PART
    if part == 0:
        save_unsigned(encoder, dictionary.count)
        return
    for slot in range(end - NODES_PER_PART, min(end, dictionary.count)):
        save_node(encoder, dictionary.slots[slot])


def find_piece(size_t address, list cursor not None):
    """Measure the texts and payloads of one part."""
    cdef const Dictionary *dictionary = <const Dictionary *>address
    cdef size_t slot, size = 0, first = cursor[0] if cursor else 0
    cdef size_t end = min(first + NODES_PER_PART, dictionary.count)
    for slot in range(first, end):
        size += dictionary.slots[slot].text_bytes + dictionary.slots[slot].payload_bytes
    return [end] if end < dictionary.count else [], size


cdef void load_node(Decoder *decoder, Dictionary *dictionary) noexcept:
    """Like RediSearch, this skips a text that FT.SUGADD would."""
    cdef Text saved, payload
    if not load_string(decoder, &saved):
        return
    cdef Bytes text = until_nul(saved.data, saved.n)
    cdef float score = load_double(decoder)
    if load_string(decoder, &payload):
        if is_storable(text) and not is_dry_run(<Reader *>decoder.reader):
            dictionary_put(decoder.pool, dictionary, dictionary_find(dictionary, text), text, score,
                           Bytes(<const char *>payload.data, payload.n - 1 if payload.n else 0))
        text_free(&payload)
    text_free(&saved)
    if decoder.version == WITH_DOCUMENT_COUNTS:
        load_unsigned(decoder)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Dictionary *dictionary = dictionary_new(decoder.pool, 0)
    cdef uint64_t left = load_unsigned(decoder)
    while not load_failed(decoder):
        if left == 0:
            return dictionary
        load_node(decoder, dictionary)
        left -= 1
    dictionary_free(decoder.pool, dictionary)
    return NULL


@cython.final
@cython.internal
cdef class PartReceiver(Receiver):
    """Builds a dictionary from the parts that another shard has encoded."""

    cdef uint64_t left

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef Reader reader
        cdef Decoder decoder
        memset(&reader, 0, sizeof(reader))
        memset(&decoder, 0, sizeof(decoder))
        reader.p, reader.end = <const uint8_t *>data, <const uint8_t *>data + n
        decoder.reader, decoder.pool = &reader, pool
        if self.value == NULL:
            read_length(&reader)    # the module ID
            self.left = load_unsigned(&decoder)
            self.value = dictionary_new(pool, self.left)
        while self.left and reader.p < reader.end:
            load_node(&decoder, <Dictionary *>self.value)
            if load_failed(&decoder):
                raise AssertionError("another shard sent a broken piece")
            self.left -= 1
        return self.left != 0


cdef bytes contents(const void *value):
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef Encoder encoder
    encoder.out = &out
    encode(&encoder, value)
    try:
        return out.data[:out.used]
    finally:
        buffer_free(&out)


cdef uint64_t check_tree(const Dictionary *dictionary, const Node *node, uint32_t priority_max,
                         const Node **previous) except? 0:
    """Returns the number of nodes."""
    if node == NULL:
        return 0
    cdef uint64_t count = 1 + check_tree(dictionary, node.children[0], node.priority, previous)
    cdef Node expected = node[0]
    summarize(&expected)
    if (node.priority > priority_max
            or node.slot >= dictionary.count or dictionary.slots[node.slot] != node
            or node.score_max != expected.score_max
            or node.characters_min != expected.characters_min
            or (previous[0] != NULL and compare_texts(text_of(previous[0]), text_of(node)) >= 0)):
        raise AssertionError("a suggestion is out of place")
    previous[0] = node
    return count + check_tree(dictionary, node.children[1], node.priority, previous)


cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef const Dictionary *dictionary = <const Dictionary *>value
    cdef const Node *previous = NULL
    cdef uint64_t slot, size = 0
    for slot in range(dictionary.count):
        size += malloc_usable_size(dictionary.slots[slot])
    if (check_tree(dictionary, dictionary.root, UINT32_MAX, &previous) != dictionary.count
            or size != dictionary.node_bytes):
        raise AssertionError("the totals of a suggestion dictionary differ from its nodes")
    return 0


cdef DataType hooks
hooks.memory.free = release
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = length
hooks.keeps_empty = True
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = dictionary_revert
hooks.part_count = part_count
hooks.encode_part = encode_part
cdef EntryType TYPE = register_type("trietype0", &hooks)
register_streaming(TYPE, None, PartReceiver)
piece_finders[<int>TYPE] = find_piece


# Handlers

cdef inline Dictionary *dictionary_in(const Entry *entry) except? NULL:
    if entry != NULL and entry_type(entry) != TYPE:
        raise_wrong_type()
    return <Dictionary *>value_if(entry, TYPE)


cdef void store(Pool *pool, Dictionary *dictionary, Bytes text, float score, Bytes payload,
                bint increments) noexcept:
    cdef Node *old = dictionary_find(dictionary, text)
    if old != NULL and increments:
        score += old.score
    if old != NULL and payload.n == 0:
        payload = payload_of(old)
    before_change(pool, dictionary, old, text)
    dictionary_put(pool, dictionary, old, text, score, payload)


cdef int sugadd(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    """As in RediSearch, an empty or overlong text is skipped, but creates the key."""
    cdef Bytes text = until_nul(argv.args[2].data, argv.args[2].length), payload = Bytes(NULL, 0)
    cdef bint increments = False
    cdef uint32_t at = 4
    cdef double score
    if argv.argc > 7:
        return fail_arity(out, argv)
    while at < argv.argc:
        if is_word(&argv.args[at], "incr", 4):
            increments = True
        elif not is_word(&argv.args[at], "payload", 7):
            raise CommandError(b"Unknown argument `%b`" % arg_bytes(&argv.args[at])[:128])
        elif at + 1 == argv.argc:
            return fail(out, b"Invalid payload: Expected an argument, but none provided")
        else:
            at += 1
            payload = Bytes(argv.args[at].data, argv.args[at].length)
        at += 1
    cdef Dictionary *dictionary = dictionary_in(store_write(shard.store, &argv.key))
    if not parse_double(argv.args[3].data, argv.args[3].length, &score):
        return fail(out, b"ERR invalid score")
    if dictionary == NULL:
        dictionary = dictionary_new(pool_of(shard, argv), 0)
        create_key(shard, argv, TYPE, dictionary)
    if is_storable(text):
        store(pool_of(shard, argv), dictionary, text, score, payload, increments)
        mark_changed(shard, argv)
    reply_integer(out, dictionary.count)
    return NATIVE_DONE


cdef int sugdel(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Bytes text = until_nul(argv.args[2].data, argv.args[2].length)
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    # RediSearch propagates the command even after WRONGTYPE.
    cdef Dictionary *dictionary = (
        <Dictionary *>value_if(entry, TYPE) if shard.store.replaying else dictionary_in(entry))
    cdef Node *node = NULL if dictionary == NULL else dictionary_find(dictionary, text)
    reply_integer(out, node != NULL)
    if dictionary != NULL and dictionary.count == (node != NULL):
        store_delete(shard.store, &argv.key)
        mark_changed(shard, argv)
    elif node != NULL:
        before_change(pool_of(shard, argv), dictionary, node, text)
        dictionary_remove(pool_of(shard, argv), dictionary, node)
        mark_changed(shard, argv)
    return NATIVE_DONE


cdef int suglen(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Dictionary *dictionary = dictionary_in(store_read(shard.store, &argv.key, True))
    reply_integer(out, 0 if dictionary == NULL else dictionary.count)
    return NATIVE_DONE


cdef size_t parse_max(const Argv *argv, uint32_t at) except 0:
    cdef double number
    if at == argv.argc:
        raise CommandError(b"MAX: Expected an argument, but none provided")
    if not parse_double(argv.args[at].data, argv.args[at].length, &number):
        raise CommandError(b"MAX: Could not convert argument to expected type")
    if not 1 <= number <= UINT32_MAX:
        raise CommandError(b"MAX: Value is outside acceptable bounds")
    return <size_t>number


cdef void reply_found(int resp, Buffer *out, const Candidate *found, size_t count,
                      Format format) noexcept:
    cdef size_t i
    while (format.trims and count and found.score > 0
           and found[count - 1].score < <double>found.score / <double>TRIM_FACTOR):
        count -= 1
    reply_header(out, c"*", count * (1 + format.has_scores + format.has_payloads))
    for i in range(count):
        reply_bulk(out, text_of(found[i].node).data, found[i].node.text_bytes)
        if format.has_scores:
            reply_double(resp, out, found[i].score)
        if format.has_payloads and found[i].node.payload_bytes:
            reply_bulk(out, payload_of(found[i].node).data, found[i].node.payload_bytes)
        elif format.has_payloads:
            reply_null(out, resp)


cdef int sugget(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *prefix = &argv.args[2]
    cdef Format format = Format(False, False, False)
    cdef Completion search
    cdef uint32_t at = 3
    if argv.argc > 10:
        return fail_arity(out, argv)
    if prefix.length > PREFIX_BYTES_MAX:
        return fail(out, b"Invalid query length")
    memset(&search, 0, sizeof(search))
    search.wanted = DEFAULT_RESULTS
    while at < argv.argc:
        if is_word(&argv.args[at], "max", 3):
            at += 1
            search.wanted = parse_max(argv, at)
        elif is_word(&argv.args[at], "fuzzy", 5):
            search.is_fuzzy = True
        elif is_word(&argv.args[at], "withscores", 10):
            format.has_scores = True
        elif is_word(&argv.args[at], "withpayloads", 12):
            format.has_payloads = True
        elif is_word(&argv.args[at], "trim", 4):
            format.trims = True
        elif not is_word(&argv.args[at], "optimize", 8):
            return fail_quoting(out, b"Unrecognized argument: ", &argv.args[at])
        at += 1
    cdef const Dictionary *dictionary = dictionary_in(store_read(shard.store, &argv.key, True))
    search.prefix_bytes = prefix.length
    read_head(&search.prefix, until_nul(prefix.data, prefix.length), HEAD_CHARACTERS_MAX)
    if search.prefix.n > PREFIX_CHARACTERS_MAX:
        return fail(out, b"Invalid query")
    cdef size_t count = 0 if dictionary == NULL else complete(&search, dictionary)
    reply_found(shard.resp, out, <const Candidate *>search.found.data, count, format)
    buffer_free(&search.found)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "FT.SUGADD", sugadd)
    add_with_context(lane, "FT.SUGDEL", sugdel)
    add_with_context(lane, "FT.SUGLEN", suglen)
    add_with_context(lane, "FT.SUGGET", sugget)
