"""Native handlers of the commands that geo.py declares.

A search creates no objects. It keeps pointers to the matching members, whose sorted set does not
change until the reply is written or the set to be stored is complete.
"""

from persistence.rdb.dump import as_restore
from protocol.errors import NOT_FLOAT, SYNTAX, CommandError, quoted
from shards.commands.propagation import is_own_aof

from libc.math cimport fabs
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from protocol.native cimport compare_bytes, likely, out_of_memory, unlikely
from protocol.numbers cimport format_int64, parse_double
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null, reply_null_array
from shards.commands.arguments_native cimport fail_syntax, integer_from
from shards.commands.common_native cimport is_word, raise_wrong_type, reply_wrong_type
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.events cimport (
    EVENT_DEL, EVENT_GEORADIUSSTORE, EVENT_GEOSEARCHSTORE, EVENT_ZADD, Event,
)
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed, shard_log, shard_log_arg,
    shard_log_number, shard_logs,
)
from shards.kernels.geohash cimport (
    COORDINATE_BYTES_MAX, GEOHASH_BYTES, RANGES_MAX, Area, ScoreRange, Spot, area_holds,
    area_ranges, format_coordinate, metres, position, position_score, write_geohash,
)
from shards.kernels.ranking cimport Ranked, rank, ranking_new, score_key
from shards.kernels.ties cimport has_ties, sort_range
from shards.keyspace.keyspace cimport Entry, Key, store_clear
from shards.types.scoretree cimport BY_SCORE, ZsetRange
from shards.types.zset cimport (
    ADD_INSERTED, ADD_NX, ADD_UPDATED, ADD_XX, Added, SortedCursor, SortedItem, SortedSet,
    sorted_add, sorted_append, sorted_expect, sorted_find, sorted_finish, sorted_goes_on,
    sorted_item, sorted_seek_range, sorted_step,
)
from shards.views.zset cimport sorted_fresh, sorted_keep, sorted_open

UNIT = b"ERR unsupported unit provided. please use M, KM, FT, MI"
RADIUS = b"ERR need numeric radius"
RADIUS_NEGATIVE = b"ERR radius cannot be negative"
WIDTH = b"ERR need numeric width"
HEIGHT = b"ERR need numeric height"
BOX_NEGATIVE = b"ERR height or width cannot be negative"
NO_MEMBER = b"ERR could not decode requested zset member"
COUNT = b"ERR COUNT must be > 0"
ANY = b"ERR the ANY argument requires COUNT argument"
STORE_SHOWS = b"ERR %s is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
ONE_CENTRE = b"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for %s"
ONE_SHAPE = b"ERR exactly one of BYRADIUS and BYBOX can be specified for %s"

cdef extern from "<math.h>" nogil:
    long long llrint(double)

cdef enum:
    SCORES_KEPT = 16                # of a GEOADD, read once; more are read twice
    FOUND_KEPT = 32                 # on the stack
    DISTANCE_SCALE = 10000          # distances have four decimals
    DISTANCE_DECIMALS = 4

cdef double LONGITUDE_MAX = 180.0
cdef double LATITUDE_MAX = 85.05112878

cdef enum Sort:
    SORT_NONE = 0
    SORT_ASC = 1
    SORT_DESC = 2

cdef struct Search:
    Area area
    SortedSet source
    bint exists                 # whether `source` does
    const Arg *target           # the key to store in; NULL: reply
    bint from_member
    bint from_position
    bint has_shape
    bint with_distance
    bint with_hash
    bint with_position
    bint store_distance
    bint any_                   # as soon as there are enough of them
    int64_t count               # 0: all
    Sort sort

cdef struct Place:              # one that was found
    const char *member          # NULL: a short one, in `text`
    size_t length
    char text[24]
    double score
    Spot spot

cdef struct Places:
    Place *items                # `kept`, or owned
    Ranked *order               # of the first `count` items; owned, or NULL
    uint64_t count
    uint64_t size
    Place kept[FOUND_KEPT]


# Arguments

cdef inline bint number_from(const Arg *arg, double *number) noexcept nogil:
    return parse_double(arg.data, arg.length, number)


cdef bint position_from(const Arg *args, double *longitude, double *latitude) noexcept nogil:
    return (number_from(&args[0], longitude) and number_from(&args[1], latitude)
            and fabs(longitude[0]) <= LONGITUDE_MAX and fabs(latitude[0]) <= LATITUDE_MAX)


cdef int require_position(const Arg *args, double *longitude, double *latitude) except -1:
    if likely(position_from(args, longitude, latitude)):
        return 0
    if not (number_from(&args[0], longitude) and number_from(&args[1], latitude)):
        raise CommandError(NOT_FLOAT)
    raise CommandError(b"ERR invalid longitude,latitude pair %f,%f" % (longitude[0], latitude[0]))


cdef double unit_from(const Arg *arg) except 0:
    """In metres."""
    if is_word(arg, b"km", 2):
        return 1000.0
    if is_word(arg, b"m", 1):
        return 1.0
    if is_word(arg, b"mi", 2):
        return 1609.34
    if is_word(arg, b"ft", 2):
        return 0.3048
    raise CommandError(UNIT)


# Replies

cdef void reply_distance(Buffer *out, double value) noexcept nogil:
    cdef char text[32]
    cdef int64_t scaled = llrint(value * DISTANCE_SCALE)
    cdef uint64_t magnitude = 0 - <uint64_t>scaled if scaled < 0 else <uint64_t>scaled
    cdef uint64_t part = magnitude % DISTANCE_SCALE
    cdef int n = scaled < 0
    cdef int i
    text[0] = c"-"
    n += format_int64(text + n, <int64_t>(magnitude // DISTANCE_SCALE))
    text[n] = c"."
    for i in range(DISTANCE_DECIMALS, 0, -1):
        text[n + i] = <char>(c"0" + part % 10)
        part //= 10
    reply_bulk(out, text, <size_t>(n + 1 + DISTANCE_DECIMALS))


cdef void reply_coordinate(Buffer *out, int resp, double value) noexcept nogil:
    cdef char text[COORDINATE_BYTES_MAX]
    cdef int n = format_coordinate(text, value)
    cdef char *at
    if resp == 2:
        reply_bulk(out, text, <size_t>n)
        return
    at = buffer_reserve(out, COORDINATE_BYTES_MAX + 3)
    at[0] = c","
    memcpy(at + 1, text, n)
    at[n + 1] = c"\r"
    at[n + 2] = c"\n"
    out.used += <size_t>n + 3


cdef void reply_position(Buffer *out, int resp, double longitude, double latitude) noexcept nogil:
    buffer_append(out, b"*2\r\n", 4)
    reply_coordinate(out, resp, longitude)
    reply_coordinate(out, resp, latitude)


# Members

cdef void log_positions(Shard *shard, const Argv *argv, uint32_t at) noexcept nogil:
    """Log a GEOADD, whose positions begin at `at`, as the ZADD that it is."""
    cdef double longitude, latitude
    cdef uint32_t i
    shard_log(shard, at + (argv.argc - at) // 3 * 2, b"zadd", 4)
    for i in range(1, at):
        shard_log_arg(shard, &argv.args[i])
    for i in range(at, argv.argc, 3):
        position_from(&argv.args[i], &longitude, &latitude)
        shard_log_number(shard, <int64_t>position_score(longitude, latitude))
        shard_log_arg(shard, &argv.args[i + 2])


cdef int geoadd(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef double scores[SCORES_KEPT]
    cdef double longitude, latitude, result
    cdef double score = 0
    cdef int flags = 0
    cdef bint show_changed = False
    cdef bint right
    cdef uint32_t at = 2
    cdef uint32_t count, i
    cdef uint64_t inserted = 0, updated = 0
    cdef const Arg *option
    cdef const Arg *args
    cdef SortedSet set
    cdef Entry *entry
    cdef Added outcome
    while at < argv.argc:
        option = &argv.args[at]
        # An option begins with a letter, and numbers hardly ever do.
        if likely(option.length == 0 or option.data[0] <= c"9"):
            break
        if is_word(option, b"nx", 2):
            flags |= ADD_NX
        elif is_word(option, b"xx", 2):
            flags |= ADD_XX
        elif is_word(option, b"ch", 2):
            show_changed = True
        else:
            break
        at += 1
    if at == argv.argc or (argv.argc - at) % 3 or flags == (ADD_NX | ADD_XX):
        return fail_syntax(out)
    args = argv.args + at
    count = (argv.argc - at) // 3
    for i in range(count):
        require_position(&args[3 * i], &longitude, &latitude)
        if i < SCORES_KEPT:
            scores[i] = <double>position_score(longitude, latitude)
    entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL:
        if flags & ADD_XX:
            reply_integer(out, 0)
            return NATIVE_DONE
        sorted_fresh(shard.store, argv.key.database, &set, count, args[2].length)
    else:
        sorted_expect(&set, count)
    for i in range(count):
        if i < SCORES_KEPT:
            score = scores[i]
        else:
            position_from(&args[3 * i], &longitude, &latitude)
            score = <double>position_score(longitude, latitude)
        outcome = sorted_add(&set, flags, score, args[3 * i + 2].data, args[3 * i + 2].length,
                             &result)
        inserted += outcome == ADD_INSERTED
        updated += outcome == ADD_UPDATED
    sorted_keep(shard.store, &argv.key, entry, &set)
    if inserted + updated:
        shard_changed(shard, &argv.key, EVENT_ZADD, inserted + updated)
        if shard_logs(shard):
            log_positions(shard, argv, at)
    reply_integer(out, <int64_t>(inserted + updated if show_changed else inserted))
    return NATIVE_DONE


cdef int geopos(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef uint32_t i
    cdef double score, longitude, latitude
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        if entry != NULL and sorted_find(&set, argv.args[i].data, argv.args[i].length, &score,
                                         NULL):
            position(score, &longitude, &latitude)
            reply_position(out, shard.resp, longitude, latitude)
        else:
            reply_null_array(out, shard.resp)
    return NATIVE_DONE


cdef int geohash(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef uint32_t i
    cdef double score, longitude, latitude
    cdef char letters[GEOHASH_BYTES]
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        if entry != NULL and sorted_find(&set, argv.args[i].data, argv.args[i].length, &score,
                                         NULL):
            position(score, &longitude, &latitude)
            write_geohash(longitude, latitude, letters)
            reply_bulk(out, letters, GEOHASH_BYTES)
        else:
            reply_null(out, shard.resp)
    return NATIVE_DONE


cdef int geodist(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef SortedSet set
    cdef bint right
    cdef double unit = 1
    cdef double score, other_score, longitude, latitude, other_longitude, other_latitude
    cdef const Arg *member = &argv.args[2]
    cdef const Arg *other = &argv.args[3]
    cdef Entry *entry
    if argv.argc > 5:
        return fail_syntax(out)
    if argv.argc == 5:
        unit = unit_from(&argv.args[4])
    entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL or not sorted_find(
            &set, member.data, member.length, &score, NULL) or not sorted_find(
            &set, other.data, other.length, &other_score, NULL):
        reply_null(out, shard.resp)
        return NATIVE_DONE
    position(score, &longitude, &latitude)
    position(other_score, &other_longitude, &other_latitude)
    reply_distance(out, metres(longitude, latitude, other_longitude, other_latitude) / unit)
    return NATIVE_DONE


# Searches

cdef Place *next_place(Places *places) noexcept nogil:
    """Room for one more."""
    cdef Place *items
    cdef size_t size
    if unlikely(places.count == places.size):
        size = places.size * 2 * sizeof(Place)
        if places.items == places.kept:
            items = <Place *>malloc(size)
        else:
            items = <Place *>realloc(places.items, size)
        if items == NULL:
            out_of_memory(size)
        if places.items == places.kept:
            memcpy(items, places.kept, sizeof(places.kept))
        places.items = items
        places.size *= 2
    return &places.items[places.count]


cdef inline void places_free(Places *places) noexcept nogil:
    if places.items != places.kept:
        free(places.items)
    free(places.order)


cdef inline const char *member_of(const Place *place) noexcept nogil:
    return place.member if place.member != NULL else place.text


cdef inline const Place *place_at(const Places *places, uint64_t index) noexcept nogil:
    return <const Place *>places.order[index].item


cdef int by_name(const void *a, const void *b) noexcept nogil:
    cdef const Place *first = <const Place *>a
    cdef const Place *second = <const Place *>b
    return compare_bytes(member_of(first), first.length, member_of(second), second.length)


cdef bint select_places(Context ctx, const Search *search, Places *places) except -1:
    """Order and cut what was found, as the options say. COUNT without ANY means the nearest.

    Returns whether a replay could store other places, because the last one ties with another.
    """
    cdef uint64_t i, key, found = places.count
    places.order = ranking_new(found)
    for i in range(found):
        key = score_key(places.items[i].spot.metres)
        places.order[i] = Ranked(~key if search.sort == SORT_DESC else key, &places.items[i])
    if search.count:
        places.count = min(found, <uint64_t>search.count)
    if places.count == found:
        if search.sort != SORT_NONE or (search.count and not search.any_):
            rank(places.order, found, found, NULL)
        return False
    if ctx.keyspace.store.replaying and is_own_aof(ctx):
        rank(places.order, found, found, NULL)
    else:
        sort_range(places.order, found, 0, places.count, NULL)
    return search.target != NULL and ctx.logs and has_ties(
        places.order, found, places.count - 1, places.count, NULL)


cdef void look_around(const Search *search, const SortedSet *set, Places *places) noexcept nogil:
    """Note what lies in the area."""
    cdef ScoreRange ranges[RANGES_MAX]
    cdef ZsetRange range
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef Place *place
    cdef uint64_t enough = <uint64_t>search.count if search.any_ else 0
    cdef int count = area_ranges(&search.area, ranges)
    cdef int i = 0
    cdef bint more
    memset(&range, 0, sizeof(range))
    range.by = BY_SCORE
    range.max_exclusive = True
    while i < count and (enough == 0 or places.count < enough):
        range.min_score = <double>ranges[i].first
        range.max_score = <double>ranges[i].end
        i += 1
        more = sorted_seek_range(set, &range, False, 0, &cursor)
        while more and sorted_goes_on(&range, &cursor, False):
            sorted_item(&cursor, &item)
            place = next_place(places)
            if area_holds(&search.area, item.score, &place.spot):
                place.score = item.score
                place.length = item.length
                if unlikely(item.member == item.scratch):
                    memcpy(place.text, item.scratch, sizeof(item.scratch))
                    place.member = NULL
                else:
                    place.member = item.member
                places.count += 1
                if places.count == enough:
                    break
            more = sorted_step(&cursor, False)


cdef int open_search(Shard *shard, const Key *key, Search *search) except -1:
    """As in Redis, the key is opened before any argument is parsed."""
    cdef bint right
    memset(search, 0, sizeof(Search))
    search.exists = sorted_open(shard.store, key, False, &search.source, &right) != NULL
    return 0 if right else raise_wrong_type()


cdef int parse_circle(const Arg *args, Search *search) except -1:
    if not number_from(&args[0], &search.area.width):
        raise CommandError(RADIUS)
    if search.area.width < 0:
        raise CommandError(RADIUS_NEGATIVE)
    search.area.unit = unit_from(&args[1])
    search.has_shape = True
    return 0


cdef int parse_box(const Arg *args, Search *search) except -1:
    if not number_from(&args[0], &search.area.width):
        raise CommandError(WIDTH)
    if not number_from(&args[1], &search.area.height):
        raise CommandError(HEIGHT)
    if search.area.width < 0 or search.area.height < 0:
        raise CommandError(BOX_NEGATIVE)
    search.area.unit = unit_from(&args[2])
    search.has_shape = search.area.box = True
    return 0


cdef int centre_on(const Arg *member, Search *search) except -1:
    cdef double score
    search.from_member = True
    if search.exists:
        if not sorted_find(&search.source, member.data, member.length, &score, NULL):
            raise CommandError(NO_MEMBER)
        position(score, &search.area.longitude, &search.area.latitude)
    return 0


cdef int parse_options(const Argv *argv, uint32_t at, bint searches, bint stores,
                       Search *search) except -1:
    """The options from args[at] on. `searches`: those of GEOSEARCH, rather than GEORADIUS."""
    cdef const Arg *option
    cdef uint32_t left
    while at < argv.argc:
        option = &argv.args[at]
        left = argv.argc - at - 1
        at += 1
        if searches and left > 1 and not search.from_member and is_word(option, b"fromlonlat", 10):
            require_position(option + 1, &search.area.longitude, &search.area.latitude)
            search.from_position = True
            at += 2
        elif searches and left and not search.from_position and is_word(option, b"frommember", 10):
            centre_on(option + 1, search)
            at += 1
        elif searches and left > 1 and not search.area.box and is_word(option, b"byradius", 8):
            parse_circle(option + 1, search)
            at += 2
        elif (searches and left > 2 and (search.area.box or not search.has_shape)
              and is_word(option, b"bybox", 5)):
            parse_box(option + 1, search)
            at += 3
        elif is_word(option, b"asc", 3):
            search.sort = SORT_ASC
        elif is_word(option, b"desc", 4):
            search.sort = SORT_DESC
        elif left and is_word(option, b"count", 5):
            search.count = integer_from(option + 1, NULL)
            if search.count <= 0:
                raise CommandError(COUNT)
            at += 1
        elif is_word(option, b"any", 3):
            search.any_ = True
        elif is_word(option, b"withdist", 8):
            search.with_distance = True
        elif is_word(option, b"withhash", 8):
            search.with_hash = True
        elif is_word(option, b"withcoord", 9):
            search.with_position = True
        elif stores and searches and is_word(option, b"storedist", 9):
            search.store_distance = True
        elif stores and not searches and left and (
                is_word(option, b"store", 5) or is_word(option, b"storedist", 9)):
            search.store_distance = is_word(option, b"storedist", 9)
            search.target = option + 1
            at += 1
        else:
            raise CommandError(SYNTAX)
    if search.target != NULL and (search.with_distance or search.with_hash or search.with_position):
        raise CommandError(
            STORE_SHOWS % (b"GEOSEARCHSTORE" if searches else b"STORE option in GEORADIUS"))
    if searches and not (search.from_member or search.from_position):
        raise CommandError(ONE_CENTRE % quoted(arg_bytes(&argv.args[0])))
    if searches and not search.has_shape:
        raise CommandError(ONE_SHAPE % quoted(arg_bytes(&argv.args[0])))
    if search.any_ and not search.count:
        raise CommandError(ANY)
    return 0


cdef void reply_places(Shard *shard, const Search *search, const Places *places,
                       Buffer *out) noexcept:
    cdef const Place *place
    cdef uint64_t i
    cdef int shown = 1 + search.with_distance + search.with_hash + search.with_position
    reply_header(out, c"*", <int64_t>places.count)
    for i in range(places.count):
        place = place_at(places, i)
        if shown > 1:
            reply_header(out, c"*", shown)
        reply_bulk(out, member_of(place), place.length)
        if search.with_distance:
            reply_distance(out, place.spot.metres / search.area.unit)
        if search.with_hash:
            reply_integer(out, <int64_t>place.score)
        if search.with_position:
            reply_position(out, shard.resp, place.spot.longitude, place.spot.latitude)


cdef inline double stored_score(const Search *search, const Place *place) noexcept nogil:
    return place.spot.metres / search.area.unit if search.store_distance else place.score


cdef void keep(Shard *shard, const Key *target, const Search *search, Places *places) noexcept:
    """Make a key the sorted set of what was found, in place of whatever it was. It is not empty."""
    cdef SortedSet fresh
    cdef const Place *place
    cdef uint64_t i
    cdef size_t longest = 0
    for i in range(places.count):
        longest = max(longest, place_at(places, i).length)
        places.order[i].key = score_key(stored_score(search, place_at(places, i)))
    rank(places.order, places.count, places.count, by_name)
    # The members lie in the source, which may be the target: it goes when they are copied.
    sorted_fresh(shard.store, target.database, &fresh, places.count, longest)
    for i in range(places.count):
        place = place_at(places, i)
        sorted_append(&fresh, stored_score(search, place), member_of(place), place.length)
    sorted_finish(&fresh)
    sorted_keep(shard.store, target, NULL, &fresh)


cdef void store_places(Shard *shard, const Search *search, Places *places, Event event) noexcept:
    cdef Key target
    key_at(shard, search.target, &target)
    if places.count:
        keep(shard, &target, search, places)
        shard_changed(shard, &target, event, places.count)
    elif store_clear(shard.store, &target):
        shard_changed(shard, &target, EVENT_DEL, 1)


cdef int run_search(Context ctx, Shard *shard, const Search *search, Event event,
                    Buffer *out) except -1:
    cdef Places places
    cdef bint replay_may_differ = False
    places.items = places.kept
    places.order = NULL
    places.count = 0
    places.size = FOUND_KEPT
    try:
        if search.exists:
            look_around(search, &search.source, &places)
            replay_may_differ = select_places(ctx, search, &places)
        if search.target == NULL:
            reply_places(shard, search, &places, out)
        else:
            store_places(shard, search, &places, event)
            if replay_may_differ:
                ctx.propagate(as_restore(ctx, arg_bytes(search.target)))
            reply_integer(out, <int64_t>places.count)
    finally:
        places_free(&places)
    return NATIVE_DONE


cdef int geosearch(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Search search
    open_search(shard, &argv.key, &search)
    parse_options(argv, 2, True, False, &search)
    return run_search(ctx, shard, &search, EVENT_GEOSEARCHSTORE, out)


cdef int geosearchstore(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Search search
    cdef Key source
    key_at(shard, &argv.args[2], &source)
    open_search(shard, &source, &search)
    search.target = &argv.args[1]
    parse_options(argv, 3, True, True, &search)
    return run_search(ctx, shard, &search, EVENT_GEOSEARCHSTORE, out)


cdef int search_radius(Context ctx, Shard *shard, const Argv *argv, Buffer *out, bint by_member,
                       bint stores) except -1:
    cdef Search search
    open_search(shard, &argv.key, &search)
    if not by_member:
        require_position(&argv.args[2], &search.area.longitude, &search.area.latitude)
        parse_circle(&argv.args[4], &search)
    elif search.exists:
        centre_on(&argv.args[2], &search)
        parse_circle(&argv.args[3], &search)
    parse_options(argv, 5 if by_member else 6, False, stores, &search)
    return run_search(ctx, shard, &search, EVENT_GEORADIUSSTORE, out)


cdef int georadius(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return search_radius(ctx, shard, argv, out, by_member=False, stores=True)


cdef int georadius_ro(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return search_radius(ctx, shard, argv, out, by_member=False, stores=False)


cdef int georadiusbymember(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return search_radius(ctx, shard, argv, out, by_member=True, stores=True)


cdef int georadiusbymember_ro(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return search_radius(ctx, shard, argv, out, by_member=True, stores=False)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    add_with_context(lane, "GEOADD", geoadd)
    lane.add("GEOPOS", geopos)
    lane.add("GEOHASH", geohash)
    add_with_context(lane, "GEODIST", geodist)
    add_with_context(lane, "GEOSEARCH", geosearch)
    add_with_context(lane, "GEOSEARCHSTORE", geosearchstore)
    add_with_context(lane, "GEORADIUS", georadius)
    add_with_context(lane, "GEORADIUS_RO", georadius_ro)
    add_with_context(lane, "GEORADIUSBYMEMBER", georadiusbymember)
    add_with_context(lane, "GEORADIUSBYMEMBER_RO", georadiusbymember_ro)
