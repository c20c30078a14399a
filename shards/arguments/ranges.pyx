"""Reading the ends of ranges; the contract is in ranges.pxd."""

from libc.math cimport isnan
from libc.stdint cimport int8_t
from libc.stdlib cimport free, malloc, strtod
from libc.string cimport memcpy

from protocol.native cimport out_of_memory


cdef bint score_end(const char *data, size_t n, double *score, bint *exclusive) noexcept nogil:
    cdef char local[128]
    cdef char *text = local
    cdef char *end
    cdef bint valid
    exclusive[0] = n != 0 and data[0] == c"("
    if exclusive[0]:
        data += 1
        n -= 1
    if n >= sizeof(local):
        text = <char *>malloc(n + 1)
        if text == NULL:
            out_of_memory(n + 1)
    memcpy(text, data, n)
    text[n] = 0
    score[0] = strtod(text, &end)
    valid = end[0] == 0 and not isnan(score[0])
    if text != local:
        free(text)
    return valid


cdef bint lex_end(const char *data, size_t n, const char **member, size_t *length,
                  int8_t *infinite, bint *exclusive) noexcept nogil:
    infinite[0] = 0
    exclusive[0] = True
    if n == 0:
        return False
    if data[0] == c"+" or data[0] == c"-":
        infinite[0] = 1 if data[0] == c"+" else -1
        return n == 1 or data[1] == 0
    exclusive[0] = data[0] == c"("
    member[0] = data + 1
    length[0] = n - 1
    return exclusive[0] or data[0] == c"["
