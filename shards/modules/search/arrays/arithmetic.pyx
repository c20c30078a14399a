"""The numeric operators and functions of expressions, over arrays. All are O(rows)."""

from cpython.array cimport array
from libc.math cimport INFINITY, ceil, exp, fabs, floor, fmod, log, log2, pow, sqrt
from libc.time cimport gmtime_r, time_t, tm

from shards.modules.search.arrays.columns cimport new_numbers, numbers_of

cdef enum Operation:
    ADD, SUBTRACT, MULTIPLY, DIVIDE, MODULO, POWER
    EQUAL, UNEQUAL, LESS, AT_MOST, GREATER, AT_LEAST
    NOT, ABS, CEIL, FLOOR, EXP, SQRT, LOG, LOG2, TO_NUMBER
    MINUTE, HOUR, DAY, MONTH, YEAR, MONTH_OF_YEAR, DAY_OF_YEAR, DAY_OF_MONTH, DAY_OF_WEEK

cdef enum:
    DAY_SECONDS = 86400

cdef double YEAR_10000 = 253402300800.0

OPERATIONS = {
    b"+": ADD, b"-": SUBTRACT, b"*": MULTIPLY, b"/": DIVIDE, b"%": MODULO, b"^": POWER,
    b"==": EQUAL, b"!=": UNEQUAL, b"<": LESS, b"<=": AT_MOST, b">": GREATER, b">=": AT_LEAST,
    b"!": NOT, b"abs": ABS, b"ceil": CEIL, b"floor": FLOOR, b"exp": EXP, b"sqrt": SQRT,
    b"log": LOG, b"log2": LOG2, b"to_number": TO_NUMBER,
    b"minute": MINUTE, b"hour": HOUR, b"day": DAY, b"month": MONTH, b"year": YEAR,
    b"monthofyear": MONTH_OF_YEAR, b"dayofyear": DAY_OF_YEAR, b"dayofmonth": DAY_OF_MONTH,
    b"dayofweek": DAY_OF_WEEK,
}


cdef inline double numeric(Operation operation, double a, double b) noexcept:
    if operation == ADD:
        return a + b
    elif operation == SUBTRACT:
        return a - b
    elif operation == MULTIPLY:
        return a * b
    elif operation == DIVIDE:
        return a / b
    elif operation == MODULO:
        return fmod(a, b)
    elif operation == POWER:
        return INFINITY if a == 0 and b < 0 else pow(a, b)
    elif operation == EQUAL:
        return a == b
    elif operation == UNEQUAL:
        return a != b
    elif operation == LESS:
        return a < b
    elif operation == AT_MOST:
        return a <= b
    elif operation == GREATER:
        return a > b
    elif operation == AT_LEAST:
        return a >= b
    elif operation == NOT:
        return a == 0
    elif operation == ABS:
        return fabs(a)
    elif operation == CEIL:
        return ceil(a) + 0.0    # never -0
    elif operation == FLOOR:
        return floor(a) + 0.0
    elif operation == EXP:
        return exp(a)
    elif operation == SQRT:
        return sqrt(a)
    elif operation == LOG:
        return log(a)
    elif operation == LOG2:
        return log2(a)
    return a


cdef double calendar(Operation operation, time_t seconds) noexcept:
    cdef tm moment
    if operation == MINUTE:
        return seconds - seconds % 60
    elif operation == HOUR:
        return seconds - seconds % 3600
    elif operation == DAY:
        return seconds - seconds % DAY_SECONDS
    gmtime_r(&seconds, &moment)
    if operation == MONTH:
        return seconds - seconds % DAY_SECONDS - (moment.tm_mday - 1) * DAY_SECONDS
    elif operation == YEAR:
        return moment.tm_year + 1900
    elif operation == MONTH_OF_YEAR:
        return moment.tm_mon
    elif operation == DAY_OF_YEAR:
        return moment.tm_yday
    elif operation == DAY_OF_MONTH:
        return moment.tm_mday
    return moment.tm_wday


def calculate(bytes name not None, first, second=0.0):
    """Apply one of OPERATIONS to arrays, of which one may be a single float instead.

    Raises OverflowError for a time outside the years 1970 to 9999.
    """
    cdef Operation operation = OPERATIONS[name]
    cdef Py_ssize_t a_step = type(first) is not float, b_step = type(second) is not float
    cdef Py_ssize_t i, length = len(first if a_step else second)
    cdef double constant = 0.0 if a_step and b_step else second if a_step else first
    cdef const double *a = &constant
    cdef const double *b = &constant
    if a_step:
        a = numbers_of(first, length)
    if b_step:
        b = numbers_of(second, length)
    cdef array results = new_numbers(length)
    cdef double *out = results.data.as_doubles
    for i in range(length):
        if operation < MINUTE:
            out[i] = numeric(operation, a[i * a_step], b[i * b_step])
        elif 0 <= a[i * a_step] < YEAR_10000:
            out[i] = calendar(operation, <time_t>a[i * a_step])
        else:
            raise OverflowError
    return results
