"""The inner loops of vector search."""

from shards.modules.search.arrays.columns import Coded, take
from shards.modules.search.arrays.selection import leading

from cpython.array cimport array, clone
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc
from libc.math cimport INFINITY, isnan, sqrt
from libc.stdint cimport int64_t, uint16_t, uint32_t, uintptr_t
from libc.stdlib cimport qsort
from libc.string cimport memcpy


cdef extern from *:
    """
    /* Scattered rows miss the cache. This overlaps the misses until the hardware takes over. */
    static inline __attribute__((always_inline)) void prefetch_row(const void *row, size_t bytes) {
        for (size_t at = 0; at < bytes && at < 4096; at += 64)
            __builtin_prefetch((const char *)row + at, 0, 2);
    }

    #if defined(__x86_64__)
    #include <immintrin.h>
    #include <math.h>
    #define AVX2 __attribute__((optimize("O2"), target("avx2,fma")))

    AVX2 static inline float add_lanes(const __m256 *pair) {
        __m256 all = pair[0] + pair[1];
        __m128 half = _mm256_castps256_ps128(all) + _mm256_extractf128_ps(all, 1);
        return (half[0] + half[1]) + (half[2] + half[3]);
    }

    AVX2 static float graph_l2(const float *a, const float *b, size_t n) {
        __m256 sums[2] = {{0}};
        size_t i = 0;
        prefetch_row(b, n * sizeof(float));
        for (; i + 16 <= n; i += 16) {
            __m256 low = _mm256_loadu_ps(a + i) - _mm256_loadu_ps(b + i);
            __m256 high = _mm256_loadu_ps(a + i + 8) - _mm256_loadu_ps(b + i + 8);
            sums[0] += low * low;
            sums[1] += high * high;
        }
        float sum = add_lanes(sums);
        for (; i < n; i++) sum += (a[i] - b[i]) * (a[i] - b[i]);
        return sum;
    }

    AVX2 static float graph_ip(const float *a, const float *b, size_t n) {
        __m256 sums[2] = {{0}};
        size_t i = 0;
        prefetch_row(b, n * sizeof(float));
        for (; i + 16 <= n; i += 16) {
            sums[0] += _mm256_loadu_ps(a + i) * _mm256_loadu_ps(b + i);
            sums[1] += _mm256_loadu_ps(a + i + 8) * _mm256_loadu_ps(b + i + 8);
        }
        float sum = add_lanes(sums);
        for (; i < n; i++) sum += a[i] * b[i];
        return isnan(sum) ? INFINITY : 1 - sum;
    }

    AVX2 static float graph_cosine(const float *a, const float *b, size_t n) {
        __m256 abs[2] = {{0}}, aas[2] = {{0}}, bbs[2] = {{0}};
        size_t i = 0;
        prefetch_row(b, n * sizeof(float));
        for (; i + 16 <= n; i += 16) {
            __m256 a0 = _mm256_loadu_ps(a + i), a1 = _mm256_loadu_ps(a + i + 8);
            __m256 b0 = _mm256_loadu_ps(b + i), b1 = _mm256_loadu_ps(b + i + 8);
            abs[0] += a0 * b0, aas[0] += a0 * a0, bbs[0] += b0 * b0;
            abs[1] += a1 * b1, aas[1] += a1 * a1, bbs[1] += b1 * b1;
        }
        double ab = add_lanes(abs), aa = add_lanes(aas), bb = add_lanes(bbs);
        if (!isnormal((float)aa) || !isnormal((float)bb))   /* redo it in double precision */
            ab = aa = bb = i = 0;
        for (; i < n; i++) {
            double x = a[i], y = b[i];
            ab += x * y, aa += x * x, bb += y * y;
        }
        return aa && bb ? 1 - ab / sqrt(aa * bb) : aa != bb;
    }

    static uintptr_t find_graph_metric(int number) {
        if (!__builtin_cpu_supports("avx2") || !__builtin_cpu_supports("fma")) return 0;
        return (uintptr_t)(number == 0 ? graph_l2 : number == 1 ? graph_ip : graph_cosine);
    }

    /* In double precision: the squared distance or else the inner product, and the row's squared
       norm. It prefetches the next row meanwhile. */
    AVX2 static double sum_row(const float *row, const double *query, size_t n, int is_l2,
                               const float *next, double *norm) {
        __m256d sum0 = {0}, sum1 = {0}, norm0 = {0}, norm1 = {0};
        size_t i = 0;
        for (; i + 8 <= n; i += 8) {
            __m256d x0 = _mm256_cvtps_pd(_mm_loadu_ps(row + i));
            __m256d x1 = _mm256_cvtps_pd(_mm_loadu_ps(row + i + 4));
            __m256d y0 = _mm256_loadu_pd(query + i), y1 = _mm256_loadu_pd(query + i + 4);
            __builtin_prefetch(next + i, 0, 2);
            if (is_l2) x0 -= y0, x1 -= y1;
            else sum0 += x0 * y0, sum1 += x1 * y1;
            norm0 += x0 * x0, norm1 += x1 * x1;
        }
        sum0 += sum1, norm0 += norm1;
        double sum = (sum0[0] + sum0[1]) + (sum0[2] + sum0[3]);
        *norm = (norm0[0] + norm0[1]) + (norm0[2] + norm0[3]);
        for (; i < n; i++) {
            double x = is_l2 ? row[i] - query[i] : row[i];
            sum += x * query[i], *norm += x * x;
        }
        return is_l2 ? *norm : sum;
    }
    #else
    #define sum_row(row, query, n, is_l2, next, norm) 0.0
    static uintptr_t find_graph_metric(int number) { return 0; }
    #endif
    """
    void prefetch_row(const void *row, size_t bytes) noexcept nogil
    uintptr_t find_graph_metric(int number) noexcept nogil
    double sum_row(const float *row, const double *query, size_t n, bint is_l2, const float *next,
                   double *norm) noexcept nogil


def graph_metric(str metric not None):
    """The address of a FLOAT32 distance function for USearch; 0 if this CPU has none.

    It sums in single precision, which is enough to navigate a graph.
    """
    return find_graph_metric(("L2", "IP", "COSINE").index(metric))


def is_finite(bytes blob not None, size_t element_bytes, uint16_t exponent):
    """Whether no element has all the `exponent` bits set in its highest 16 bits. O(size)"""
    cdef const uint16_t *words = <const uint16_t *>PyBytes_AS_STRING(blob)
    cdef size_t step = element_bytes // 2, i
    for i in range(len(blob) // element_bytes):
        if words[i * step + step - 1] & exponent == exponent:
            return False
    return True


cdef const char *find_row(list pages, size_t page_rows, size_t row_bytes, size_t row) except NULL:
    cdef Py_buffer page
    if row // page_rows >= <size_t>len(pages):
        raise IndexError(row)
    PyObject_GetBuffer(pages[row // page_rows], &page, PyBUF_SIMPLE)
    cdef const char *found = <const char *>page.buf + row % page_rows * row_bytes
    PyBuffer_Release(&page)     # a page never moves
    return found


def gather(list pages not None, size_t page_rows, size_t row_bytes, const int64_t[::1] rows):
    """The concatenation of some rows. O(their size)"""
    cdef bytes gathered = PyBytes_FromStringAndSize(NULL, rows.shape[0] * row_bytes)
    cdef Py_ssize_t i
    for i in range(rows.shape[0]):
        if i + 1 < rows.shape[0]:
            prefetch_row(find_row(pages, page_rows, row_bytes, rows[i + 1]), row_bytes)
        memcpy(PyBytes_AS_STRING(gathered) + i * row_bytes,
               find_row(pages, page_rows, row_bytes, rows[i]), row_bytes)
    return gathered


def measure_float32(list pages not None, size_t page_rows, const int64_t[::1] rows,
                    bytes query not None, str metric not None, double[::1] measured):
    """As `Space.measure`, without copying the rows. The CPU must have a `graph_metric`."""
    cdef size_t i, count = rows.shape[0], dim = len(query) // sizeof(float)
    cdef bint is_l2 = metric == "L2", is_cosine = metric == "COSINE"
    cdef const float *row = <const float *>PyBytes_AS_STRING(query)
    cdef const float *ahead
    cdef double value, norm = 0, query_norm = 0
    if not (find_graph_metric(0) and 0 < count == <size_t>measured.shape[0]):
        raise ValueError("expected AVX2, and a result for each row")
    cdef double *wide = <double *>PyMem_Malloc(dim * sizeof(double))
    if wide == NULL:
        raise MemoryError
    try:
        for i in range(dim):
            wide[i] = row[i]
        ahead = <const float *>find_row(pages, page_rows, len(query), rows[0])
        sum_row(row, wide, dim, False, ahead, &query_norm)
        for i in range(count):
            row = ahead
            if i + 1 < count:
                ahead = <const float *>find_row(pages, page_rows, len(query), rows[i + 1])
            value = sum_row(row, wide, dim, is_l2, ahead, &norm)
            if is_cosine and norm and query_norm:
                value = max(1 - value / sqrt(norm * query_norm), 0.0)
            elif is_cosine:
                value = norm != query_norm
            measured[i] = value
    finally:
        PyMem_Free(wide)


def to_distances(double[::1] measured, bint is_product, bint is_single_precision):
    """Turn a kernel's results into RediSearch's distances, in place. An overflow is infinite."""
    cdef double value
    cdef Py_ssize_t i
    for i in range(measured.shape[0]):
        value = 1 - measured[i] if is_product else measured[i]
        if is_single_precision:
            value = <float>value
        measured[i] = INFINITY if isnan(value) else value


def owned_by(const int64_t[::1] owners not None, const uint32_t[::1] documents not None):
    """The positions of the owners that are among some sorted documents, packed as int64.

    O(owners + the highest document)
    """
    if documents.shape[0] == 0:
        return b""
    cdef size_t i, count = 0, end = <size_t>documents[documents.shape[0] - 1] + 1
    cdef char *mask = <char *>PyMem_Calloc(end + 1, 1)      # all other owners read the last byte
    cdef int64_t *found = <int64_t *>PyMem_Malloc(owners.shape[0] * sizeof(int64_t))
    try:
        if mask == NULL or found == NULL:
            raise MemoryError
        for i in range(<size_t>documents.shape[0]):
            if documents[i] < end:
                mask[documents[i]] = 1
        for i in range(<size_t>owners.shape[0]):
            found[count] = i
            count += mask[min(<size_t>owners[i], end)]
        return PyBytes_FromStringAndSize(<char *>found, count * sizeof(int64_t))
    finally:
        PyMem_Free(mask)
        PyMem_Free(found)


cdef struct Neighbour:
    double distance
    int64_t owner


cdef int by_distance(const void *a, const void *b) noexcept nogil:
    cdef double first = (<Neighbour *>a).distance, second = (<Neighbour *>b).distance
    return (first > second) - (first < second)


cdef double kth_smallest(const double *values, size_t count, size_t k) except? -1:
    """Keeps the k smallest in a max-heap. O(count log k)"""
    cdef size_t i, at, child
    cdef double *heap = <double *>PyMem_Malloc(k * sizeof(double))
    if heap == NULL:
        raise MemoryError
    for i in range(k):
        heap[i] = INFINITY
    for i in range(count):
        if values[i] >= heap[0]:
            continue
        at, child = 0, 1
        while child < k:
            child += child + 1 < k and heap[child + 1] > heap[child]
            if heap[child] <= values[i]:
                break
            heap[at] = heap[child]
            at, child = child, 2 * child + 1
        heap[at] = values[i]
    cdef double kth = heap[0]
    PyMem_Free(heap)
    return kth


cdef size_t cut_ties(Neighbour *near, size_t count, size_t rows, double bound, list keys) except 0:
    """Keep `rows` neighbours: those nearer than `bound`, and then those with the lowest keys."""
    cdef array tied = clone(array("I"), count, False)
    cdef size_t i, kept = 0
    for i in range(count):
        if near[i].distance < bound:
            near[kept] = near[i]
            kept += 1
        else:
            tied.data.as_uints[i - kept] = near[i].owner
    del tied[count - kept:]
    for owner in take(tied, leading([(Coded(tied, keys), False)], rows - kept)):
        near[kept] = Neighbour(bound, owner)
        kept += 1
    return kept


def nearest_owners(const int64_t[::1] owners not None, const double[::1] distances not None,
                   size_t rows, double radius, list keys=None):
    """Each owner's lowest distance within `radius`, nearest first.

    Unless `rows` is 0, it considers only so many of the nearest rows, and all that tie with them.
    If those are many, the owners' `keys` break the tie.
    """
    cdef size_t i, kept = 0, count = distances.shape[0]
    cdef dict found = {}
    if <size_t>owners.shape[0] != count:
        raise ValueError("expected an owner for each distance")
    if 0 < rows < count:
        radius = min(radius, kth_smallest(&distances[0], count, rows))
    cdef Neighbour *near = <Neighbour *>PyMem_Malloc(count * sizeof(Neighbour))
    if near == NULL:
        raise MemoryError
    try:
        for i in range(count):
            if distances[i] <= radius:
                near[kept] = Neighbour(distances[i], owners[i])
                kept += 1
        if keys is not None and 0 < rows < kept // 2:
            kept = cut_ties(near, kept, rows, radius, keys)
        qsort(near, kept, sizeof(Neighbour), by_distance)
        for i in range(kept):
            found.setdefault(near[i].owner, near[i].distance)
        return found
    finally:
        PyMem_Free(near)
