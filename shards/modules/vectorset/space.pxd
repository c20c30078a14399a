"""How a set stores vectors, and the cosine distance between two stored ones.

Vectors are normalized and quantized in single precision, with Redis's order of operations, so that
a Redis primary or replica stores the same bytes.
"""

from libc.math cimport fabsf, isnan, roundf, sqrt, sqrtf
from libc.stdint cimport int8_t, int32_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset


cdef extern from *:
    """
    #include <stdint.h>
    #define VSET_PLAIN static __attribute__((unused, optimize("O3")))
    VSET_PLAIN int32_t vset_int8_plain(const int8_t *a, const int8_t *b, size_t n) {
        int32_t sum = 0;
        for (size_t i = 0; i < n; i++) sum += a[i] * b[i];
        return sum;
    }
    VSET_PLAIN float vset_float_plain(const float *a, const float *b, size_t n) {
        float lanes[8] = {0}, sum = 0;
        size_t i = 0;
        for (; i + 8 <= n; i += 8)
            for (size_t j = 0; j < 8; j++) lanes[j] += a[i + j] * b[i + j];
        for (size_t j = 0; j < 8; j++) sum += lanes[j];
        for (; i < n; i++) sum += a[i] * b[i];
        return sum;
    }
    VSET_PLAIN uint32_t vset_bits_plain(const uint64_t *a, const uint64_t *b, size_t n) {
        uint32_t sum = 0;
        for (size_t i = 0; i < n; i++) sum += __builtin_popcountll(a[i] ^ b[i]);
        return sum;
    }

    #if defined(__x86_64__)
    #include <immintrin.h>
    /* At -O0, GCC 14 forgets a target that comes before `optimize`. */
    #define VSET_WIDE static __attribute__((unused, optimize("O2"), target("avx2,fma,popcnt")))
    #define VSET_WIDEN(p) _mm256_cvtepi8_epi16(_mm_loadu_si128((const __m128i *)(p)))
    VSET_WIDE int32_t vset_int8_wide(const int8_t *a, const int8_t *b, size_t n) {
        __m256i lanes = _mm256_setzero_si256();
        size_t i = 0;
        _Pragma("GCC unroll 4")
        for (; i + 16 <= n; i += 16)
            lanes = _mm256_add_epi32(
                lanes, _mm256_madd_epi16(VSET_WIDEN(a + i), VSET_WIDEN(b + i)));
        __m128i half = _mm_add_epi32(
            _mm256_castsi256_si128(lanes), _mm256_extracti128_si256(lanes, 1));
        half = _mm_add_epi32(half, _mm_shuffle_epi32(half, 0x4E));
        int32_t sum = _mm_cvtsi128_si32(half) + _mm_extract_epi32(half, 1);
        for (; i < n; i++) sum += a[i] * b[i];
        return sum;
    }
    VSET_WIDE float vset_float_wide(const float *a, const float *b, size_t n) {
        __m256 even = _mm256_setzero_ps(), odd = even;
        size_t i = 0;
        for (; i + 16 <= n; i += 16) {
            even = _mm256_fmadd_ps(_mm256_loadu_ps(a + i), _mm256_loadu_ps(b + i), even);
            odd = _mm256_fmadd_ps(_mm256_loadu_ps(a + i + 8), _mm256_loadu_ps(b + i + 8), odd);
        }
        even += odd;
        __m128 half = _mm256_castps256_ps128(even) + _mm256_extractf128_ps(even, 1);
        float sum = (half[0] + half[1]) + (half[2] + half[3]);
        for (; i < n; i++) sum += a[i] * b[i];
        return sum;
    }
    VSET_WIDE uint32_t vset_bits_wide(const uint64_t *a, const uint64_t *b, size_t n) {
        uint32_t sum = 0;
        for (size_t i = 0; i < n; i++) sum += __builtin_popcountll(a[i] ^ b[i]);
        return sum;
    }
    #define VSET_KERNEL(name) (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma") \\
                               ? vset_##name##_wide : vset_##name##_plain)
    #else
    #define VSET_KERNEL(name) vset_##name##_plain
    #endif
    """
    int32_t int8_product "VSET_KERNEL(int8)"(const void *, const void *, size_t) noexcept nogil
    float float_product "VSET_KERNEL(float)"(const void *, const void *, size_t) noexcept nogil
    uint32_t differing_bits "VSET_KERNEL(bits)"(const void *, const void *, size_t) noexcept nogil
    int parity "__builtin_parity"(uint32_t) noexcept nogil

cdef enum:                      # as in RDB data
    QUANTIZATION_NONE = 0
    QUANTIZATION_INT8 = 1
    QUANTIZATION_BINARY = 2

cdef enum:
    DIMENSION_MAX = 65536
    PROJECTION_BYTES_MAX = 1 << 30

cdef struct Space:
    uint32_t dimension
    uint32_t input_dimension    # before the projection; 0 without one
    uint32_t vector_bytes
    uint8_t quantization

cdef struct Vector:             # the components of the unit vector follow
    float norm                  # of the original
    float range                 # the largest magnitude of a component, for int8; else 0


cdef inline Space space_of(uint32_t dimension, uint32_t input_dimension,
                           uint8_t quantization) noexcept nogil:
    cdef Space space = Space(dimension, input_dimension, dimension, quantization)
    if quantization == QUANTIZATION_NONE:
        space.vector_bytes = dimension * sizeof(float)
    elif quantization == QUANTIZATION_BINARY:
        space.vector_bytes = (dimension + 63) // 64 * sizeof(uint64_t)
    return space


cdef inline uint64_t projection_bytes(const Space *space) noexcept nogil:
    return <uint64_t>space.dimension * space.input_dimension * sizeof(float)


cdef inline void fill_projection(const Space *space, float *matrix) noexcept nogil:
    """The first rows of a Hadamard matrix, which Redis uses too."""
    cdef float weights[2]
    cdef uint32_t row, column
    weights[0] = 1 / sqrt(space.input_dimension)
    weights[1] = -weights[0]
    for row in range(space.dimension):
        for column in range(space.input_dimension):
            matrix[column] = weights[parity(row & column)]
        matrix += space.input_dimension


cdef inline void project(const Space *space, const float *matrix, const float *values,
                         float *projected) noexcept nogil:
    cdef uint32_t row, column
    cdef float total
    for row in range(space.dimension):
        total = 0
        for column in range(space.input_dimension):
            total += matrix[column] * values[column]
        projected[row] = total
        matrix += space.input_dimension


cdef inline float normalize(float *values, size_t n) noexcept nogil:
    """Return the norm. A zero vector stays as it is, with a norm of 1."""
    cdef const float *four = values
    cdef float total = 0
    cdef size_t i
    for _ in range(n // 4):
        total += four[0] * four[0] + four[1] * four[1] + four[2] * four[2] + four[3] * four[3]
        four += 4
    for i in range(n % 4):
        total += four[i] * four[i]
    total = sqrtf(total) if total != 0 else <float>1
    for i in range(n):
        values[i] /= total
    return total


cdef inline void quantize(const Space *space, float *values, Vector *vector) noexcept nogil:
    """Fill in a vector and its components. This overwrites `values`."""
    cdef float scale, scaled
    cdef uint32_t i
    vector.norm, vector.range = normalize(values, space.dimension), 0
    memset(vector + 1, 0, space.vector_bytes)
    if space.quantization == QUANTIZATION_NONE:
        memcpy(vector + 1, values, space.vector_bytes)
    elif space.quantization == QUANTIZATION_BINARY:
        for i in range(space.dimension):
            (<uint8_t *>(vector + 1))[i >> 3] |= (values[i] > 0) << (i & 7)
    else:
        for i in range(space.dimension):
            if fabsf(values[i]) > vector.range:
                vector.range = fabsf(values[i])
        scale = <float>127 / vector.range
        for i in range(space.dimension):
            scaled = roundf(values[i] * scale)
            if fabsf(scaled) <= 127:        # it is NaN for a zero or infinite vector
                (<int8_t *>(vector + 1))[i] = <int8_t>scaled


cdef inline float component(const Space *space, const Vector *vector, uint32_t i) noexcept nogil:
    """An approximation of the value that was stored."""
    if space.quantization == QUANTIZATION_NONE:
        return (<const float *>(vector + 1))[i] * vector.norm
    if space.quantization == QUANTIZATION_BINARY:
        return 1 if (<const uint8_t *>(vector + 1))[i >> 3] >> (i & 7) & 1 else -1
    return (<const int8_t *>(vector + 1))[i] * vector.range / <float>127 * vector.norm


cdef inline float distance(const Space *space, const Vector *a, const Vector *b) noexcept nogil:
    """From 0 for the same direction to 2 for the opposite one. Never NaN."""
    cdef const void *first = a + 1      # the components, whose type depends on the quantization
    cdef const void *second = b + 1
    cdef float result
    if space.quantization == QUANTIZATION_INT8:
        result = (a.range / <float>127) * (b.range / <float>127)
        result = <float>1 - <float>int8_product(first, second, space.dimension) * result
    elif space.quantization == QUANTIZATION_NONE:
        result = <float>1 - float_product(first, second, space.dimension)
    else:
        result = 2 * differing_bits(first, second, space.vector_bytes // sizeof(uint64_t))
        result /= <float>space.dimension
    if result > 0:
        return min(result, <float>2)
    return 1 if isnan(result) else 0
