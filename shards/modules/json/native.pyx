"""The handlers of JSON.SET and JSON.GET.

A path of plain names and indexes is followed directly in the tree. Other paths go through the
compiler and selector that all JSON commands share.
"""

from protocol.errors import CommandError
from shards.modules.json import errors, limits, precision, writes
from shards.modules.json.commands import SET_OPTIONS, parse_get
from shards.modules.json.document import find_document, open_document
from shards.modules.json.old_rules import log_write, path_for_write
from shards.modules.json.operands import outlines_if_large
from shards.modules.json.path import compile_path
from shards.modules.json.values import parse

from libc.stdint cimport uint64_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.reply cimport reply_bulk, reply_null
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport EXPIRE_KEEP, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport store_pool, store_read, store_set_value, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport event_named
from shards.lane.events cimport Event
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed
from shards.memory.allocation cimport Pool
from shards.modules.json.datatype cimport TYPE_JSON
from shards.modules.json.node cimport VALUE_BYTES, Item, Node, node_child, node_read
from shards.modules.json.text cimport check_reply_size, write_item
from shards.modules.json.tree cimport Place, Step, Tree, tree_find, tree_free, tree_new, tree_put
from shards.modules.json.values cimport Extent, build, measure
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


cdef inline Tree *tree_in(const Entry *entry) except? NULL:
    if entry == NULL:
        return NULL
    if entry_type(entry) != TYPE_JSON:
        raise CommandError(errors.WRONG_KEY_TYPE)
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
    store_set_value(shard.store, &argv.key, TYPE_JSON, ENCODING_MODULE, tree, EXPIRE_KEEP)
    return True


cdef bint can_put(const Tree *tree, const SimplePath *path) noexcept:
    """Whether a path leads to a value, or to a new member of an object."""
    cdef Place place
    cdef size_t found = tree_find(tree, path.steps, path.count, &place)
    cdef const Node *parent = node_child(place.node, place.slot)
    return found == path.count or (found == path.count - 1 and path.steps[found].name != NULL
                                   and parent != NULL and parent.is_object)


cdef bint set_directly(Shard *shard, const Argv *argv, Tree *tree, const SimplePath *path,
                       value) except -1:
    """Set a value if it has a place and is safely within the limits, so it needs no plan."""
    if path.count == 0:
        return set_root(shard, argv, value)
    if tree == NULL or not can_put(tree, path):
        return False
    cdef Extent extent = measure(value)
    if (path.count + extent.depth > DEPTH_MAX
            or tree.size + extent.size + VALUE_BYTES + PATH_BYTES_MAX > DOCUMENT_BYTES_MAX):
        return False
    tree_put(store_pool(shard.store, argv.key.database), tree, path.steps, path.count, value)
    return True


cdef int json_set(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef SimplePath simple
    cdef bytes condition = b"", text = arg_bytes(&argv.args[3])
    cdef bint is_large = argv.args[3].length > UNMEASURED_BYTES_MAX
    narrow_type = path = None
    if argv.argc > 4:
        options = SET_OPTIONS.parse(arg_list(argv, 4), 0)
        narrow_type = options.pop(b"FPHA", None)
        options.pop(b"FORMAT", None)
        condition = next(iter(options), b"")
    if condition or is_large or not parse_simple(&argv.args[2], &simple):
        path = path_for_write(ctx, arg_bytes(&argv.args[1]), compile_path(arg_bytes(&argv.args[2])))
    if is_large:
        for outline in outlines_if_large(ctx, [text]):
            document = open_document(ctx, arg_bytes(&argv.args[1]), True)
            writes.plan_set(ctx, document, path, outline, condition)
    value = parse(text)
    if narrow_type is not None:
        precision.narrow_arrays(value, narrow_type)
    cdef Tree *tree = tree_in(store_write(shard.store, &argv.key))
    if path is not None or not set_directly(shard, argv, tree, &simple, value):
        key = arg_bytes(&argv.args[1])
        path = path or path_for_write(ctx, key, compile_path(arg_bytes(&argv.args[2])))
        document = find_document(ctx.keyspace, ctx.database, key) if tree != NULL else None
        addresses = writes.plan_set(ctx, document, path, value, condition)
        if not addresses:
            reply_null(out, shard.resp)
            return NATIVE_DONE
        writes.apply_set(ctx, key, document, addresses, value)
    shard_changed(shard, &argv.key, JSON_SET, 1)
    if path is not None:
        log_write(ctx, arg_bytes(&argv.args[1]), path)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef bint is_option(const Arg *arg) noexcept:
    return (is_word(arg, "indent", 6) or is_word(arg, "newline", 7) or is_word(arg, "space", 5)
            or is_word(arg, "noescape", 8) or is_word(arg, "format", 6))


cdef int reply_value(Buffer *out, const Tree *tree, const SimplePath *path) except -1:
    cdef Place place
    cdef Item item
    cdef bint exists = tree_find(tree, path.steps, path.count, &place) == path.count
    if path.is_legacy and not exists:
        raise CommandError(errors.NO_PATH)
    try:
        if not path.is_legacy:
            buffer_append(&scratch, b"[", 1)
        if exists:
            node_read(place.node, place.slot, &item)
            write_item(&scratch, &item)
            check_reply_size(scratch.used)
        if not path.is_legacy:
            buffer_append(&scratch, b"]", 1)
        reply_bulk(out, scratch.data, scratch.used)
    finally:
        scratch.used = 0
        if scratch.size > SCRATCH_BYTES_KEPT:
            buffer_free(&scratch)
    return 0


cdef int json_get(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef SimplePath simple
    cdef bytes text
    simple.count = 0
    simple.is_legacy = True
    paths = layout = None
    if argv.argc > 2 and (argv.argc > 3 or not parse_simple(&argv.args[2], &simple)
                          or (simple.is_legacy and is_option(&argv.args[2]))):
        paths, layout = parse_get(arg_list(argv, 0))
    cdef const Tree *tree = tree_in(store_read(shard.store, &argv.key, True))
    if tree == NULL:
        reply_null(out, shard.resp)
    elif paths is None:
        reply_value(out, tree, &simple)
    else:
        document = find_document(ctx.keyspace, ctx.database, arg_bytes(&argv.args[1]))
        text = document.format(paths, layout)
        if text is None:
            raise CommandError(errors.NO_PATH)
        reply_bulk(out, text, len(text))
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "JSON.SET", json_set)
    add_with_context(lane, "JSON.GET", json_get)
