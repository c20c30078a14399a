"""Registers the t-digest type, and has the TDIGEST.* handlers."""

from libc.math cimport INFINITY, NAN, ceil, isfinite, round
from libc.stdint cimport int64_t, uint8_t, uint32_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport reply_header, reply_integer
from shards.commands.arguments_native cimport fail, fail_arity
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport Entry, EntryType
from shards.keyspace.store cimport Key, store_pool, store_read, store_write
from shards.lane.effects cimport log_raw
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_log, shard_log_arg, shard_log_number,
    shard_logs,
)
from shards.memory.allocation cimport Pool
from shards.modules.sketch.handlers cimport (
    create_key, mark_changed, pool_of, reply_double, reply_field, reply_map, reply_status,
    value_or_error,
)
from shards.modules.tdigest.centroids cimport (
    Centroid, Summary, capacity_of, cdf, quantile, trimmed_mean,
)
from shards.modules.tdigest.digest cimport (
    COMPRESSION_MAX, READ_IN_LOG, READ_LOCALLY, WEIGHT_MAX, Body, Digest, digest_add,
    digest_compress, digest_new, digest_read, digest_reset, has_unmerged,
)
from shards.modules.tdigest.hooks cimport set_digest_hooks
from shards.types.datatype cimport DataType
from shards.types.registry cimport register_type

cdef enum:
    DEFAULT_COMPRESSION = 100

cdef enum Question:
    QUANTILE
    CDF
    RANK
    REVRANK
    BYRANK
    BYREVRANK

cdef const char *OVERFLOW = b"ERR T-Digest: overflow detected"
cdef const char *WRONG_KEYWORD = b"ERR T-Digest: wrong keyword"

cdef DataType hooks
set_digest_hooks(&hooks)
cdef EntryType TYPE = register_type("TDIS-TYPE", &hooks)


cdef inline Digest *digest_in(const Entry *entry, Buffer *out) noexcept:
    return <Digest *>value_or_error(entry, TYPE, out, b"ERR T-Digest: key does not exist")


cdef inline Digest *open_to_read(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return digest_in(store_read(shard.store, &argv.key, True), out)


cdef Summary read(Shard *shard, const Key *key, Digest *digest) noexcept:
    cdef uint8_t reader = READ_IN_LOG if shard.store.replaying else READ_LOCALLY
    return digest_read(store_pool(shard.store, key.database), digest, reader)


cdef uint32_t find_word(const Argv *argv, uint32_t first, const char *word, size_t n) noexcept:
    """Its index, or 0. RedisBloom ignores the other arguments, and propagates them."""
    cdef uint32_t i
    for i in range(first, argv.argc):
        if is_word(&argv.args[i], word, n):
            return i
    return 0


cdef uint32_t read_compression(const Arg *arg, Buffer *out) noexcept:
    """0 after writing an error."""
    cdef int64_t compression
    if not parse_int64(arg.data, arg.length, &compression):
        fail(out, b"ERR T-Digest: error parsing compression parameter")
    elif compression <= 0:
        fail(out, b"ERR T-Digest: compression parameter needs to be a positive integer")
    elif compression > COMPRESSION_MAX:
        fail(out, b"ERR T-Digest: compression parameter must not exceed 1000000")
    else:
        return <uint32_t>compression
    return 0


# Writes

cdef int create(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t compression = DEFAULT_COMPRESSION
    if argv.argc != 2 and argv.argc != 4:
        return fail_arity(out, argv)
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL:
        if digest_in(entry, out) != NULL:
            fail(out, b"ERR T-Digest: key already exists")
        return NATIVE_DONE
    if argv.argc == 4:
        if not find_word(argv, 2, "compression", 11):
            return fail(out, WRONG_KEYWORD)
        compression = read_compression(&argv.args[3], out)
        if not compression:
            return NATIVE_DONE
    create_key(shard, argv, TYPE, digest_new(pool_of(shard, argv), compression))
    return reply_status(out, b"OK")


cdef int reset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Digest *digest = digest_in(store_write(shard.store, &argv.key), out)
    if digest == NULL:
        return NATIVE_DONE
    digest_reset(pool_of(shard, argv), digest)
    mark_changed(shard, argv)
    return reply_status(out, b"OK")


cdef void compress_if_read(Shard *shard, const Argv *argv, Digest *digest) noexcept:
    """The compression is logged as a read, which causes it in Redis too.

    A replica follows the log alone, so that its own clients do not change its estimates.
    """
    cdef uint8_t readers = digest.body.readers
    if has_unmerged(digest) and (readers & READ_IN_LOG if shard.store.replaying else readers):
        digest_compress(pool_of(shard, argv), digest, True)
        if shard_logs(shard):
            shard_log(shard, 3, b"TDIGEST.CDF", 11)
            shard_log_arg(shard, &argv.args[1])
            shard_log_number(shard, 0)
            log_raw(shard.store)


cdef int add_values(Shard *shard, const Argv *argv, Buffer *out, Buffer *nodes) noexcept:
    cdef Digest *digest = digest_in(store_write(shard.store, &argv.key), out)
    cdef Centroid node = Centroid(0, 1)
    cdef uint32_t i
    if digest == NULL:
        return NATIVE_DONE
    for i in range(2, argv.argc):
        if not parse_double(argv.args[i].data, argv.args[i].length, &node.mean):
            return fail(out, b"ERR T-Digest: error parsing val parameter")
        if not isfinite(node.mean):
            return fail(out, b"ERR T-Digest: val parameter needs to be a finite number")
        buffer_append(nodes, &node, sizeof(node))
    if digest.body.weight > WEIGHT_MAX - <int64_t>(argv.argc - 2):
        return fail(out, OVERFLOW)
    compress_if_read(shard, argv, digest)
    digest_add(pool_of(shard, argv), digest, <const Centroid *>nodes.data, argv.argc - 2, True)
    mark_changed(shard, argv)
    return reply_status(out, b"OK")


cdef int add(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer nodes = Buffer(NULL, 0, 0)
    add_values(shard, argv, out, &nodes)
    buffer_free(&nodes)
    return NATIVE_DONE


cdef struct Source:
    Key key
    Digest *digest


cdef Digest *merged(Shard *shard, Pool *pool, const Source *sources, size_t count,
                    uint32_t compression) noexcept:
    """A new digest; NULL if its weight would overflow. O(n log n) per source"""
    cdef int64_t room = WEIGHT_MAX
    cdef Summary summary
    cdef size_t i
    for i in range(count):
        room -= sources[i].digest.body.weight
        if room < 0:
            return NULL
    cdef Digest *digest = digest_new(pool, compression)
    for i in range(count):
        if has_unmerged(digest):
            digest_compress(pool, digest, False)
        summary = read(shard, &sources[i].key, sources[i].digest)
        digest_add(pool, digest, summary.nodes, summary.count, False)
        digest.body.least = min(digest.body.least, summary.least)
        digest.body.greatest = max(digest.body.greatest, summary.greatest)
    return digest


cdef int merge_sources(Shard *shard, const Argv *argv, Buffer *out, Buffer *sources) noexcept:
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    cdef Source source
    cdef uint32_t compression = 0, largest = 0, i
    cdef int64_t count
    if entry != NULL:
        source.key, source.digest = argv.key, digest_in(entry, out)
        if source.digest == NULL:
            return NATIVE_DONE
    if not parse_int64(argv.args[2].data, argv.args[2].length, &count):
        return fail(out, b"ERR T-Digest: error parsing numkeys")
    if count <= 0:
        return fail(out, b"ERR T-Digest: numkeys needs to be a positive integer")
    if count > argv.argc - 3:
        return fail_arity(out, argv)
    cdef uint32_t end = 3 + <uint32_t>count
    cdef uint32_t option = find_word(argv, end, "compression", 11)
    cdef bint overrides = find_word(argv, end, "override", 8) != 0
    if option == argv.argc - 1:
        return fail_arity(out, argv)
    if option:
        compression = read_compression(&argv.args[option + 1], out)
        if not compression:
            return NATIVE_DONE
    elif end < argv.argc and not overrides:
        return fail(out, WRONG_KEYWORD)
    if entry != NULL and not overrides:
        buffer_append(sources, &source, sizeof(source))
        compression = compression or source.digest.compression
    for i in range(3, end):
        key_at(shard, &argv.args[i], &source.key)
        source.digest = digest_in(store_read(shard.store, &source.key, True), out)
        if source.digest == NULL:
            return NATIVE_DONE
        largest = max(largest, source.digest.compression)
        buffer_append(sources, &source, sizeof(source))
    cdef Digest *digest = merged(shard, pool_of(shard, argv), <const Source *>sources.data,
                                 sources.used // sizeof(Source), compression or largest)
    if digest == NULL:
        return fail(out, OVERFLOW)
    create_key(shard, argv, TYPE, digest)
    return reply_status(out, b"OK")


cdef int merge(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer sources = Buffer(NULL, 0, 0)
    merge_sources(shard, argv, out, &sources)
    buffer_free(&sources)
    return NATIVE_DONE


# Reads

cdef const char *parse_operand(Question question, const Arg *arg, double *number) noexcept:
    """Returns the error, or NULL."""
    cdef int64_t rank
    if question == BYRANK or question == BYREVRANK:
        if not parse_int64(arg.data, arg.length, &rank):
            return b"ERR T-Digest: error parsing rank"
        if rank < 0:
            return b"ERR T-Digest: rank needs to be non negative"
        number[0] = rank
    elif not parse_double(arg.data, arg.length, number):
        if question == QUANTILE:
            return b"ERR T-Digest: error parsing quantile"
        if question == CDF:
            return b"ERR T-Digest: error parsing cdf"
        return b"ERR T-Digest: error parsing value"
    elif question == QUANTILE and not 0 <= number[0] <= 1:
        return b"ERR T-Digest: quantile should be in [0,1]"
    return NULL


cdef int64_t rank_of(Shard *shard, const Key *key, Digest *digest, double value,
                     bint is_reversed) noexcept:
    """Halves round down, in either direction."""
    cdef const Body *body = digest.body
    if body.count == 0:
        return -2
    if not body.least <= value <= body.greatest:
        return -1 if (value > body.greatest) == is_reversed else body.weight
    cdef Summary summary = read(shard, key, digest)
    cdef double below = cdf(&summary, value) * summary.weight
    cdef double rank = summary.weight - round(below) if is_reversed else ceil(below - 0.5)
    return <int64_t>rank if 0 <= rank < summary.weight else body.weight


cdef double value_at(Shard *shard, const Key *key, Digest *digest, double rank,
                     bint is_reversed) noexcept:
    cdef const Body *body = digest.body
    if body.count == 0:
        return NAN
    if rank == 0:
        return body.greatest if is_reversed else body.least
    if rank >= body.weight:
        return -INFINITY if is_reversed else INFINITY
    cdef Summary summary = read(shard, key, digest)
    return quantile(&summary, (summary.weight - rank - 1 if is_reversed else rank) / summary.weight)


cdef int answer(Shard *shard, const Argv *argv, Buffer *out, Question question) noexcept:
    cdef Digest *digest = open_to_read(shard, argv, out)
    cdef const char *error
    cdef Summary summary
    cdef double number
    cdef uint32_t i
    if digest == NULL:
        return NATIVE_DONE
    for i in range(2, argv.argc):
        error = parse_operand(question, &argv.args[i], &number)
        if error != NULL:
            return fail(out, error)
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        parse_operand(question, &argv.args[i], &number)
        if question == RANK or question == REVRANK:
            reply_integer(out, rank_of(shard, &argv.key, digest, number, question == REVRANK))
            continue
        if question == BYRANK or question == BYREVRANK:
            number = value_at(shard, &argv.key, digest, number, question == BYREVRANK)
        else:
            summary = read(shard, &argv.key, digest)
            number = cdf(&summary, number) if question == CDF else quantile(&summary, number)
        reply_double(shard.resp, out, number)
    return NATIVE_DONE


cdef int get_quantile(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, QUANTILE)


cdef int get_cdf(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, CDF)


cdef int get_rank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, RANK)


cdef int get_revrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, REVRANK)


cdef int get_byrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, BYRANK)


cdef int get_byrevrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return answer(shard, argv, out, BYREVRANK)


cdef int get_min(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Digest *digest = open_to_read(shard, argv, out)
    if digest != NULL:
        reply_double(shard.resp, out, value_at(shard, &argv.key, digest, 0, False))
    return NATIVE_DONE


cdef int get_max(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Digest *digest = open_to_read(shard, argv, out)
    if digest != NULL:
        reply_double(shard.resp, out, value_at(shard, &argv.key, digest, 0, True))
    return NATIVE_DONE


cdef int get_trimmed_mean(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Digest *digest = open_to_read(shard, argv, out)
    cdef double low, high
    if digest == NULL:
        return NATIVE_DONE
    if not parse_double(argv.args[2].data, argv.args[2].length, &low):
        return fail(out, b"ERR T-Digest: error parsing low_cut_percentile")
    if not parse_double(argv.args[3].data, argv.args[3].length, &high):
        return fail(out, b"ERR T-Digest: error parsing high_cut_percentile")
    if not (0 <= low <= 1 and 0 <= high <= 1):
        return fail(
            out, b"ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]")
    if low >= high:
        return fail(
            out, b"ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile")
    cdef Summary summary = read(shard, &argv.key, digest)
    reply_double(shard.resp, out, trimmed_mean(&summary, low, high))
    return NATIVE_DONE


cdef int info(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """A digest that has been read shows as compressed. The memory usage is RedisBloom's figure."""
    cdef Digest *digest = open_to_read(shard, argv, out)
    if digest == NULL:
        return NATIVE_DONE
    cdef Body body = digest.body[0]
    if body.readers and has_unmerged(digest):
        body.merged = body.count = read(shard, &argv.key, digest).count
        body.merged_weight = body.weight
        body.compressions += 1
    reply_map(shard.resp, out, 9)
    reply_field(out, b"Compression", digest.compression)
    reply_field(out, b"Capacity", capacity_of(digest.compression))
    reply_field(out, b"Merged nodes", body.merged)
    reply_field(out, b"Unmerged nodes", body.count - body.merged)
    reply_field(out, b"Merged weight", body.merged_weight)
    reply_field(out, b"Unmerged weight", body.weight - body.merged_weight)
    reply_field(out, b"Observations", body.weight)
    reply_field(out, b"Total compressions", body.compressions)
    reply_field(out, b"Memory usage", 8 + capacity_of(digest.compression) * sizeof(Centroid))
    return NATIVE_DONE


def register(NativeLane lane):
    lane.add("TDIGEST.CREATE", create)
    lane.add("TDIGEST.RESET", reset)
    lane.add("TDIGEST.ADD", add)
    lane.add("TDIGEST.MERGE", merge)
    lane.add("TDIGEST.QUANTILE", get_quantile)
    lane.add("TDIGEST.CDF", get_cdf)
    lane.add("TDIGEST.RANK", get_rank)
    lane.add("TDIGEST.REVRANK", get_revrank)
    lane.add("TDIGEST.BYRANK", get_byrank)
    lane.add("TDIGEST.BYREVRANK", get_byrevrank)
    lane.add("TDIGEST.MIN", get_min)
    lane.add("TDIGEST.MAX", get_max)
    lane.add("TDIGEST.TRIMMED_MEAN", get_trimmed_mean)
    lane.add("TDIGEST.INFO", info)
