"""See scoring.pxd. The stub describes the statistics and features that shards send."""

cimport cython
from libc.math cimport floor, log, log2, tanh

from protocol.buffer cimport buffer_append, buffer_free
from shards.modules.search.query.frequency_table cimport frequency_in

DEFAULT_TANH_FACTOR = 4
SCORERS = (
    "BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX",
    "DOCSCORE",
)
B = 0.75
cdef double K1 = 1.2
# RediSearch's BM25 has single-precision constants.
cdef double LEGACY_K1 = 1.2000000476837158, LEGACY_B = 0.5


cdef double total_length(list shards) except? -1:
    """Counts are added before they are weighted, which is exact in any order."""
    cdef double length = 0
    for at, (weight, _) in enumerate(shards[0][1] if shards else ()):
        length += weight * sum([shard[1][at][1] for shard in shards])
    return length


cdef double idf(Scorer self, double total, double documents) noexcept:
    if self.is_standard:
        return log(1 + (total - documents + 0.5) / (documents + 0.5))
    return floor(log2(1 + (total + 1) / max(documents, 1)))


cdef Py_ssize_t number_of(Scorer self, bytes key) except -1:
    """An expansion gets its weight on first use. A term that no shard has reported has none."""
    number = self.numbers.get(key)
    if number is not None:
        return number
    cdef size_t start = key.find(b"*") + 1
    cdef double weight, documents = 0
    weight, tables = self.patterns.get(key[:start], (0, ()))
    for table in tables:
        documents += frequency_in(table, <const char *>key + start, len(key) - start)
    weight *= idf(self, self.total, documents)
    buffer_append(&self.weights, &weight, sizeof(weight))
    self.numbers[key] = number = len(self.numbers)
    return number


@cython.final
cdef class Scorer:
    """A function from a document's features to its score."""

    def __cinit__(self, str name not None, shards, double tanh_factor=DEFAULT_TANH_FACTOR):
        cdef list parts = list(shards)
        cdef dict counts = {}
        cdef double weight, total = 0, length = total_length(parts)
        self.is_standard, self.is_tfidf = name.startswith("BM25STD"), name.startswith("TFIDF")
        self.b = B
        self.tanh_factor = tanh_factor if name == "BM25STD.TANH" else 0
        self.numbers, self.patterns = {}, {}
        for visible, _, terms, _ in parts:
            total += <double>visible
            for key, weight, documents in terms:
                if type(documents) is bytes:
                    self.patterns.setdefault(key, (weight, []))[1].append(documents)
                    continue
                if key not in self.numbers:
                    self.numbers[key] = len(self.numbers)
                    buffer_append(&self.weights, &weight, sizeof(weight))
                if documents is not None:
                    counts[key] = counts.get(key, 0) + documents
        self.total = total
        self.average_length = length / total if length else 0
        for key, documents in counts.items():
            (<double *>self.weights.data)[<size_t>self.numbers[key]] *= idf(self, total, documents)
        for _, _, _, leaders in parts:
            for features in leaders:
                self.highest = max(self.highest, self.rank(features))

    def __dealloc__(self):
        buffer_free(&self.weights)
        buffer_free(&self.hits)

    cdef double weight(self, bytes key) except? -1:
        cdef size_t number = number_of(self, key)
        return (<double *>self.weights.data)[number]

    cdef double rank_of(self, const Features *features, const double *weights) noexcept:
        cdef double damping = K1, gain = K1 + 1, total = 0
        cdef Hit hit
        if self.is_tfidf:
            for hit in features.hits[:features.hit_count]:
                total += weights[hit.term] * hit.frequency
            return features.boost * (total / (features.norm or 1))
        if not self.is_standard:
            damping, gain = LEGACY_K1 * (1 - LEGACY_B + LEGACY_B * self.average_length), 1
        elif self.average_length:
            damping = K1 * (1 - self.b + self.b * features.norm / self.average_length)
        for hit in features.hits[:features.hit_count]:
            total += weights[hit.term] * hit.frequency * gain / (hit.frequency + damping)
        return features.boost * total

    cpdef double rank(self, features) except? -1:
        """The score before normalization, which orders results."""
        cdef Hit hit
        boost, norm, frequencies = features
        if frequencies is None:
            return boost
        self.hits.used = 0
        for key, frequency in frequencies:
            hit = Hit(number_of(self, key), frequency)
            buffer_append(&self.hits, &hit, sizeof(hit))
        cdef Features native = Features(boost, norm, <Hit *>self.hits.data, len(frequencies))
        return self.rank_of(&native, <double *>self.weights.data)

    cdef double normalized(self, double rank) noexcept:
        if self.tanh_factor:
            return tanh(rank / self.tanh_factor)
        return rank / self.highest if self.highest else rank

    def __call__(self, features):
        """The score that the client sees."""
        return self.normalized(self.rank(features))
