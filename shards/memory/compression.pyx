"""String compression; the contract is in compression.pxd.

The C functions come from the zstandard package, whose cffi extension exports them. It is loaded on
first use, so a server that never compresses does not pay for it.
"""

import os

from protocol.zstd_library import library_paths

from libc.math cimport M_LN2, log2
from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.native cimport DEBUG, fatal, likely, out_of_memory, store32, unlikely

cdef extern from "dlfcn.h" nogil:
    void *dlopen(const char *, int)
    void *dlsym(void *, const char *)
    int RTLD_NOW

cdef struct Workspace:
    void *compressor
    void *decompressor
    Buffer stored
    Buffer plain

cdef extern from *:
    """
    static __thread void *shardis_workspace[8];
    """
    void *thread_words "shardis_workspace"[8]

cdef enum:
    LENGTH_BYTES = 4
    LEVEL = 1
    REPEATS_LEVEL = -8          # finds repeated runs, and skips the entropy coder
    FRAME_BYTES_MAX = 128       # what a frame adds to COMPRESSED_BYTES_MAX that do not compress
    KEPT_BYTES_MAX = 128 << 10  # of a scratch buffer, by `trim_buffers`
    PROBE_RUNS = 32
    PROBE_RUN_BYTES = 16
    PROBE_BYTES = PROBE_RUNS * PROBE_RUN_BYTES
    TRIAL_WINDOWS = 4
    TRIAL_BYTES = 32 << 10

ctypedef void *(*create_f)() noexcept nogil
ctypedef size_t (*compress_f)(void *, void *, size_t, const void *, size_t, int) noexcept nogil
ctypedef size_t (*decompress_f)(void *, void *, size_t, const void *, size_t) noexcept nogil

cdef create_f create_compressor = NULL
cdef create_f create_decompressor = NULL
cdef compress_f zstd_compress = NULL
cdef decompress_f zstd_decompress = NULL
cdef bint is_loaded = False
cdef bint is_missing = False

# What a byte value adds to the entropy of a probe, by how often it occurs there. The last term is
# Miller and Madow's correction for a small sample.
cdef float BITS_BY_COUNT[PROBE_BYTES + 1]
cdef int count
for count in range(1, PROBE_BYTES + 1):
    BITS_BY_COUNT[count] = count * log2(<double>PROBE_BYTES / count) + 0.5 / M_LN2


cpdef bint load_library() noexcept:
    """Load Zstandard unless that has been tried. Return whether it is available."""
    global create_compressor, create_decompressor, zstd_compress, zstd_decompress
    global is_loaded, is_missing
    cdef void *library
    if is_loaded or is_missing:
        return is_loaded
    for path in library_paths():
        library = dlopen(os.fsencode(path), RTLD_NOW)
        if library == NULL:
            continue
        create_compressor = <create_f>dlsym(library, b"ZSTD_createCCtx")
        create_decompressor = <create_f>dlsym(library, b"ZSTD_createDCtx")
        zstd_compress = <compress_f>dlsym(library, b"ZSTD_compressCCtx")
        zstd_decompress = <decompress_f>dlsym(library, b"ZSTD_decompressDCtx")
        is_loaded = (create_compressor != NULL and create_decompressor != NULL
                     and zstd_compress != NULL and zstd_decompress != NULL)
        if is_loaded:
            break
    is_missing = not is_loaded
    return is_loaded


cdef bint load_with_gil() noexcept with gil:
    return load_library()


cdef inline Workspace *workspace() noexcept nogil:
    return <Workspace *>thread_words


cdef void *created(create_f create) noexcept nogil:
    cdef void *context = create()
    if context == NULL:
        out_of_memory(COMPRESSED_BYTES_MAX)
    return context


cdef inline char *scratch(Buffer *buffer, size_t n) noexcept nogil:
    if DEBUG or unlikely(buffer.size < n):
        buffer_free(buffer)     # its content need not be copied
    return buffer_reserve(buffer, n)


cdef bint has_high_entropy(const uint8_t *data, size_t n) noexcept nogil:
    """Whether samples from all over a string say that coding its bytes cannot save an eighth."""
    cdef uint16_t counts[256]
    cdef size_t run, i, stride = (n - PROBE_RUN_BYTES) // (PROBE_RUNS - 1)
    cdef float bits = 0
    memset(counts, 0, sizeof(counts))
    for run in range(<size_t>PROBE_RUNS):
        for i in range(<size_t>PROBE_RUN_BYTES):
            counts[data[run * stride + i]] += 1
    for i in range(256):
        bits += BITS_BY_COUNT[counts[i]]
    return bits > 7 * PROBE_BYTES


cdef size_t compress_frame(const char *data, size_t n, int level) noexcept nogil:
    """Write a frame to the scratch buffer, after room for the length. Return its size.

    After an error, that is more than n + FRAME_BYTES_MAX.
    """
    cdef Workspace *space = workspace()
    cdef size_t limit = n + FRAME_BYTES_MAX
    if unlikely(space.compressor == NULL):
        space.compressor = created(create_compressor)
    cdef char *frame = scratch(&space.stored, LENGTH_BYTES + limit) + LENGTH_BYTES
    return min(zstd_compress(space.compressor, frame, limit, data, n, level), limit + 1)


cdef bint has_repeats(const char *data, size_t n) noexcept nogil:
    """Whether a quick search for repeated runs saves a sixteenth. It samples a long string."""
    cdef size_t i, stored = 0, windows = 1 if n <= TRIAL_WINDOWS * TRIAL_BYTES else TRIAL_WINDOWS
    cdef size_t window = n if windows == 1 else TRIAL_BYTES
    for i in range(windows):
        stored += compress_frame(
            data + (n - window) * i // (TRIAL_WINDOWS - 1), window, REPEATS_LEVEL)
    return stored <= windows * (window - window // 16)


cdef const char *compress_to_scratch(const char *data, size_t n, bint forced,
                                     size_t *stored_bytes) noexcept nogil:
    if n > COMPRESSED_BYTES_MAX or not (likely(is_loaded) or load_with_gil()):
        return NULL
    # Images, archives and arrays of floats would cost as much as text, and gain nothing.
    if (not forced and n >= PROBE_BYTES and has_high_entropy(<const uint8_t *>data, n)
            and not has_repeats(data, n)):
        return NULL
    cdef size_t frame = compress_frame(data, n, LEVEL)
    cdef char *stored = workspace().stored.data
    if frame > n + FRAME_BYTES_MAX or (not forced and LENGTH_BYTES + frame > n - n // 8):
        return NULL
    store32(stored, <uint32_t>n)
    stored_bytes[0] = LENGTH_BYTES + frame
    return stored


cdef bint try_decompress(char *target, const char *stored, size_t stored_bytes) noexcept nogil:
    cdef Workspace *space = workspace()
    cdef size_t n = decompressed_length(stored)
    if unlikely(space.decompressor == NULL):
        space.decompressor = created(create_decompressor)
    return n == zstd_decompress(
        space.decompressor, target, n, stored + LENGTH_BYTES, stored_bytes - LENGTH_BYTES)


cdef void decompress_into(char *target, const char *stored, size_t stored_bytes) noexcept nogil:
    if unlikely(not try_decompress(target, stored, stored_bytes)):
        fatal("a compressed string is corrupt")


cdef const char *decompress_to_scratch(const char *stored, size_t stored_bytes) noexcept nogil:
    cdef char *plain = scratch(&workspace().plain, max(decompressed_length(stored), <size_t>1))
    decompress_into(plain, stored, stored_bytes)
    return plain


cdef int check_compressed(const char *stored, size_t stored_bytes) except -1:
    if stored_bytes <= LENGTH_BYTES or decompressed_length(stored) > COMPRESSED_BYTES_MAX:
        raise AssertionError("a compressed string has an impossible length")
    cdef char *plain = scratch(&workspace().plain, decompressed_length(stored) + 1)
    if not try_decompress(plain, stored, stored_bytes):
        raise AssertionError("a compressed string does not decompress to its length")
    return 0


def stored_length(bytes value not None) -> int:
    """The bytes that a string's value takes under compress-strings. O(n)"""
    cdef size_t n = len(value)
    if n >= COMPRESSED_BYTES_MIN:
        compress_to_scratch(value, n, False, &n)
    return n


def trim_buffers() -> None:
    """Free the scratch buffers that a large string has grown. Not during a command."""
    cdef Workspace *space = workspace()
    if space.stored.size > KEPT_BYTES_MAX:
        buffer_free(&space.stored)
    if space.plain.size > KEPT_BYTES_MAX:
        buffer_free(&space.plain)
