"""See query.pxd."""

from protocol.errors import CommandError
from shards.modules.timeseries.model import AGGREGATORS

from libc.stdint cimport INT64_MAX, int64_t, uint32_t
from libc.string cimport memchr, memset, strlen, strncasecmp

from protocol.numbers cimport parse_double, parse_int64
from shards.lane.handler cimport Arg

cdef tuple NAMES = AGGREGATORS

cdef struct Places:             # of options among the arguments; 0: absent
    uint32_t count
    uint32_t aggregation
    uint32_t empty
    uint32_t shift
    uint32_t alignment
    uint32_t values
    uint32_t times


cdef inline bint says(const Arg *arg, const char *word) noexcept nogil:
    return arg.length == strlen(word) and strncasecmp(arg.data, word, arg.length) == 0


cdef int refuse(const char *message) except -1:
    raise CommandError(b"ERR TSDB: " + <bytes>message)


cdef inline bint read_time(const Arg *arg, int64_t *time) noexcept nogil:
    return parse_int64(arg.data, arg.length, time) and time[0] >= 0


cdef int parse_bounds(const Arg *args, int64_t *start, int64_t *end) except -1:
    start[0], end[0] = 0, INT64_MAX
    if not (says(&args[0], b"-") or read_time(&args[0], start)):
        refuse(b"wrong fromTimestamp")
    if not (says(&args[1], b"+") or read_time(&args[1], end)):
        refuse(b"wrong toTimestamp")
    return 0


cdef void find_options(const Arg *args, uint32_t argc, Query *query, Places *at) noexcept nogil:
    cdef uint32_t i
    memset(at, 0, sizeof(Places))
    for i in range(argc - 1, 1, -1):        # the first occurrence wins
        if says(&args[i], b"COUNT"):
            if not says(&args[i - 1], b"AGGREGATION"):
                at.count = i
        elif says(&args[i], b"AGGREGATION"):
            at.aggregation = i
        elif says(&args[i], b"LATEST"):
            query.wants_latest = True
        elif says(&args[i], b"EMPTY"):
            at.empty = i
        elif says(&args[i], b"BUCKETTIMESTAMP"):
            at.shift = i
        elif says(&args[i], b"ALIGN"):
            at.alignment = i
        elif says(&args[i], b"FILTER_BY_VALUE"):
            at.values = i
        elif says(&args[i], b"FILTER_BY_TS"):
            at.times = i


cdef int parse_aggregators(Arg rest, Query *query) except -1:
    cdef const char *comma = rest.data
    cdef Arg name
    cdef uint32_t kind
    while comma != NULL:
        comma = <const char *>memchr(rest.data, c",", rest.length)
        name = Arg(rest.data, rest.length if comma == NULL else <size_t>(comma - rest.data))
        if name.length == 0 and (comma != NULL or query.width):
            refuse(b"Empty aggregation type in list")
        if query.width == AGGREGATORS_MAX:
            refuse(b"Too many aggregation types")
        for kind in range(1, len(NAMES)):
            if says(&name, <bytes>NAMES[kind]):
                break
        else:
            refuse(b"Unknown aggregation type")
        query.kinds[query.width] = kind
        query.width += 1
        if comma != NULL:
            rest = Arg(comma + 1, rest.length - name.length - 1)
    return 0


cdef int parse_aggregation(const Arg *args, uint32_t argc, const Places *at,
                           Query *query) except -1:
    cdef uint32_t i = at.aggregation
    cdef const Arg *word
    if i + 2 >= argc or not parse_int64(args[i + 2].data, args[i + 2].length, &query.duration):
        refuse(b"Couldn't parse AGGREGATION")
    parse_aggregators(args[i + 1], query)
    if query.duration <= 0:
        refuse(b"bucketDuration must be greater than zero")
    query.reports_empty = at.empty != 0
    if at.empty and at.empty != i + 3 and at.empty != i + 5:
        refuse(b"EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag")
    if not at.shift:
        return 0
    if at.shift != i + 3 and at.shift != i + 4:
        refuse(b"BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag")
    word = &args[min(at.shift + 1, argc - 1)]
    if says(word, b"+") or says(word, b"end") or says(word, b"high"):
        query.shift = query.duration
    elif says(word, b"~") or says(word, b"mid"):
        query.shift = query.duration // 2
    elif not (says(word, b"-") or says(word, b"start") or says(word, b"low")):
        refuse(b"unknown BUCKETTIMESTAMP parameter")
    return 0


cdef int parse_alignment(const Arg *args, const Arg *word, Query *query) except -1:
    cdef bint at_start = says(word, b"-") or says(word, b"start")
    cdef bint at_end = says(word, b"+") or says(word, b"end")
    if at_start or at_end:
        query.alignment = query.start if at_start else query.end
    elif not read_time(word, &query.alignment):
        refuse(b"unknown ALIGN parameter")
    if not query.width:
        refuse(b"ALIGN parameter can only be used with AGGREGATION")
    if at_start and says(&args[0], b"-"):
        refuse(b"start alignment can only be used with explicit start timestamp")
    if at_end and says(&args[1], b"+"):
        refuse(b"end alignment can only be used with explicit end timestamp")
    return 0


cdef int parse_times(const Arg *args, uint32_t argc, Query *query) except -1:
    cdef uint32_t i, at
    cdef int64_t time
    for i in range(min(argc, <uint32_t>TIMES_MAX)):
        if not read_time(&args[i], &time):
            break
        at = query.time_count
        while at and query.times[at - 1] > time:
            query.times[at] = query.times[at - 1]
            at -= 1
        query.times[at] = time
        query.time_count += 1
    if argc == 0:
        refuse(b"FILTER_BY_TS one or more arguments are missing")
    if query.time_count == 0:   # as in Redis, nothing passes
        query.times[0], query.time_count = -1, 1
    return 0


cdef int parse_query(const Arg *args, uint32_t argc, Query *query) except -1:
    cdef Places at
    cdef const Arg *word
    memset(query, 0, <char *>query.kinds - <char *>query)
    query.count = INT64_MAX
    parse_bounds(args, &query.start, &query.end)
    find_options(args, argc, query, &at)
    if at.count:
        if at.count + 1 == argc:
            refuse(b"COUNT argument is missing")
        if not parse_int64(args[at.count + 1].data, args[at.count + 1].length, &query.count):
            refuse(b"Couldn't parse COUNT")
        if query.count <= 0:
            refuse(b"Invalid COUNT value")
    if at.aggregation:
        parse_aggregation(args, argc, &at, query)
    if at.alignment:
        parse_alignment(args, &args[min(at.alignment + 1, argc - 1)], query)
    if at.values:
        if at.values + 2 >= argc:
            refuse(b"FILTER_BY_VALUE one or more arguments are missing")
        word = &args[at.values + 1]
        if not parse_double(word[0].data, word[0].length, &query.least):
            refuse(b"Couldn't parse MIN")
        if not parse_double(word[1].data, word[1].length, &query.most):
            refuse(b"Couldn't parse MAX")
        query.filters_values = True
    if at.times:
        parse_times(&args[at.times + 1], argc - at.times - 1, query)
    return 0
