"""Native JSON.SET and JSON.GET, for one path of plain names and indexes.

Options, other paths and all errors are declined, so each handler decides with a pure lookup and
opens the key only then.
"""

from shards.modules.json import limits

from libc.stdint cimport uint64_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.reply cimport reply_bulk, reply_null
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport EXPIRE_KEEP, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport (
    store_find, store_is_expired, store_pool, store_read, store_set_value, store_write,
)
from shards.lane.effects cimport event_named
from shards.lane.events cimport Event
from shards.lane.handler cimport (
    NATIVE_DECLINED, NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed,
)
from shards.memory.allocation cimport Pool
from shards.modules.json.datatype cimport TYPE_JSON
from shards.modules.json.node cimport VALUE_BYTES, Item, Node, node_child, node_read
from shards.modules.json.text cimport write_item
from shards.modules.json.tree cimport Place, Step, Tree, tree_find, tree_free, tree_new, tree_put
from shards.modules.json.values cimport Extent, build, loads, measure
from shards.types.datatype cimport ENCODING_MODULE

cdef enum:
    STEPS_MAX = 16
    PATH_BYTES_MAX = 1024
    INDEX_DIGITS_MAX = 10
    SCRATCH_BYTES_KEPT = 64 << 10

cdef struct SimplePath:
    Step steps[STEPS_MAX]
    size_t count
    bint is_legacy

cdef Event JSON_SET = event_named(b"json.set")
cdef size_t DEPTH_MAX = limits.DEPTH_MAX
cdef uint64_t DOCUMENT_BYTES_MAX = limits.DOCUMENT_BYTES_MAX
cdef uint64_t UNMEASURED_BYTES_MAX = limits.UNMEASURED_BYTES_MAX
cdef uint64_t REPLY_BYTES_MAX = limits.REPLY_BYTES_MAX

cdef Buffer scratch             # empty between commands


cdef inline const char *skip_name(const char *at, const char *end) noexcept:
    while at < end and (c"a" <= at[0] | 0x20 <= c"z" or c"0" <= at[0] <= c"9" or at[0] in b"_-:"):
        at += 1
    return at


cdef const char *parse_brackets(const char *at, const char *end, Step *step) noexcept:
    """Parse what follows a "["; returns its end, or NULL."""
    cdef bint is_negative = at < end and at[0] == c"-"
    cdef const char *first = at + is_negative
    if at < end and at[0] in b"'\"":
        at = skip_name(first + 1, end)
        if at == end or at[0] != first[0]:
            return NULL
        step[0] = Step(first + 1, at - first - 1)
        at += 1
    else:
        step[0] = Step(NULL, 0)
        at = first
        while at < end and at < first + INDEX_DIGITS_MAX and c"0" <= at[0] <= c"9":
            step.number = step.number * 10 + (c"0" - at[0] if is_negative else at[0] - c"0")
            at += 1
        if at == first:
            return NULL
    return at + 1 if at < end and at[0] == c"]" else NULL


cdef bint parse_simple(const Arg *text, SimplePath *path) noexcept:
    """Whether a path is in the subset of path.py's grammar that is handled here."""
    cdef const char *at = text.data
    cdef const char *end = at + text.length
    cdef const char *name
    if not 0 < text.length <= PATH_BYTES_MAX:
        return False
    path.count = 0
    path.is_legacy = at[0] != c"$"
    if not path.is_legacy or (text.length == 1 and at[0] == c"."):
        at += 1
    while at != NULL and at < end and path.count < STEPS_MAX:
        if at[0] == c"[":
            at = parse_brackets(at + 1, end, &path.steps[path.count])
        elif at[0] == c"." or at == text.data:
            name = at + (at[0] == c".")
            at = skip_name(name, end)
            if at == name:
                return False
            path.steps[path.count] = Step(name, at - name)
        else:
            return False
        path.count += 1
    return at == end


cdef inline Tree *live_tree(Shard *shard, const Entry *entry) noexcept:
    if entry == NULL or entry_type(entry) != TYPE_JSON or store_is_expired(shard.store, entry):
        return NULL
    return <Tree *>entry_pointer(entry)


cdef bint set_root(Shard *shard, const Argv *argv, value) noexcept:
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef uint64_t before = pool.bytes
    cdef Item item
    cdef Extent extent = build(pool, value, &item)
    cdef Tree *tree = tree_new(pool, &item, extent.size, pool.bytes - before)
    if extent.depth > DEPTH_MAX or extent.size > DOCUMENT_BYTES_MAX:
        tree_free(pool, tree)
        return False
    store_write(shard.store, &argv.key)
    store_set_value(shard.store, &argv.key, TYPE_JSON, ENCODING_MODULE, tree, EXPIRE_KEEP)
    return True


cdef bint can_put(const Tree *tree, const SimplePath *path) noexcept:
    """Whether a path leads to a value, or to a new member of an object."""
    cdef Place place
    cdef size_t found = tree_find(tree, path.steps, path.count, &place)
    cdef const Node *parent = node_child(place.node, place.slot)
    return found == path.count or (found == path.count - 1 and path.steps[found].name != NULL
                                   and parent != NULL and parent.is_object)


cdef int json_set(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SimplePath path
    cdef Extent extent
    if (argv.argc != 4 or argv.args[3].length > UNMEASURED_BYTES_MAX
            or not parse_simple(&argv.args[2], &path)):
        return NATIVE_DECLINED
    cdef Entry *entry = store_find(shard.store, &argv.key)
    cdef Tree *tree = live_tree(shard, entry)
    if (tree == NULL or not can_put(tree, &path)) if path.count else (entry != NULL and not tree):
        return NATIVE_DECLINED
    try:
        value = loads(argv.args[3].data, argv.args[3].length)
        extent = measure(value) if path.count else Extent(0, 0)
    except ValueError:
        return NATIVE_DECLINED
    if path.count == 0:
        if not set_root(shard, argv, value):
            return NATIVE_DECLINED
    elif (path.count + extent.depth > DEPTH_MAX
          or tree.size + extent.size + VALUE_BYTES + PATH_BYTES_MAX > DOCUMENT_BYTES_MAX):
        return NATIVE_DECLINED
    else:
        tree = <Tree *>entry_pointer(store_write(shard.store, &argv.key))
        tree_put(store_pool(shard.store, argv.key.database), tree, path.steps, path.count, value)
    shard_changed(shard, &argv.key, JSON_SET, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef bint is_option(const Arg *arg) noexcept:
    return (is_word(arg, "indent", 6) or is_word(arg, "newline", 7) or is_word(arg, "space", 5)
            or is_word(arg, "noescape", 8) or is_word(arg, "format", 6))


cdef int json_get(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SimplePath path
    cdef Place place
    cdef Item item
    path.count = 0
    path.is_legacy = True
    if argv.argc > 2 and (argv.argc > 3 or not parse_simple(&argv.args[2], &path)
                          or (path.is_legacy and is_option(&argv.args[2]))):
        return NATIVE_DECLINED
    cdef Entry *entry = store_find(shard.store, &argv.key)
    if entry == NULL:
        store_read(shard.store, &argv.key, True)
        reply_null(out, shard.resp)
        return NATIVE_DONE
    cdef const Tree *tree = live_tree(shard, entry)
    if tree == NULL:
        return NATIVE_DECLINED
    cdef bint exists = tree_find(tree, path.steps, path.count, &place) == path.count
    if path.is_legacy and not exists:
        return NATIVE_DECLINED
    if not path.is_legacy:
        buffer_append(&scratch, b"[", 1)
    if exists:
        node_read(place.node, place.slot, &item)
        write_item(&scratch, &item)
    if not path.is_legacy:
        buffer_append(&scratch, b"]", 1)
    cdef bint fits = scratch.used <= REPLY_BYTES_MAX
    if fits:
        store_read(shard.store, &argv.key, True)
        reply_bulk(out, scratch.data, scratch.used)
    scratch.used = 0
    if scratch.size > SCRATCH_BYTES_KEPT:
        buffer_free(&scratch)
    return NATIVE_DONE if fits else NATIVE_DECLINED


def register(NativeLane lane):
    lane.add("JSON.SET", json_set)
    lane.add("JSON.GET", json_get)
