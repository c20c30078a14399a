"""Copies a document to another shard in pieces (persistence/migration/streaming).

The stream has a Token for each value in document order, followed by its name and its text. The
first one stands for the tree's top node. Nodes are allocated at their final size, and never move.
"""

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from persistence.migration.streaming cimport Receiver, Sender
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport Pool, pool_zeroed
from shards.modules.json.node cimport (
    KIND_ARRAY, KIND_DOUBLE, KIND_OBJECT, KIND_STRING, VALUE_BYTES, Item, Kind, Node, node_append,
    node_name, node_new, node_next, node_read,
)
from shards.modules.json.text cimport write_item, write_string
from shards.modules.json.tree cimport Tree

cdef enum:
    SEARCHED_PER_STEP = 16384

cdef struct Search:
    uint64_t largest
    uint32_t left               # values to visit in this step

cdef packed struct Token:
    uint8_t kind
    uint32_t name_length
    uint32_t length             # of a string, an array or an object
    int64_t bits                # of a number; or the size of a node's heap

cdef struct Frame:
    Node *node
    uint32_t left               # of its values
    uint32_t slot               # of the next one


cdef void push(Buffer *stack, Node *node, uint32_t count) noexcept:
    cdef Frame frame = Frame(node, count, node.first)
    buffer_append(stack, &frame, sizeof(frame))


cdef Frame *unfinished(Buffer *stack) noexcept:
    """The innermost node with values left to copy, or NULL."""
    cdef Frame *frame
    while stack.used:
        frame = <Frame *>(stack.data + stack.used) - 1
        if frame.left:
            return frame
        stack.used -= sizeof(Frame)
    return NULL


cdef list search_node(const Node *node, list path, Search *search):
    """Resume at `path`, which has the innermost slot first. Return the next path, or None."""
    cdef uint32_t slot, first = path.pop() if path else 0
    cdef size_t length = 0
    cdef Item item
    for slot in range(first, node.count):
        if search.left == 0:
            return [slot]
        search.left -= 1
        if node.is_object:
            node_name(node, slot, &length)
        node_read(node, slot, &item)
        search.largest = max(search.largest, <uint64_t>(length + item.length))
        rest = None if item.node == NULL else search_node(item.node, path, search)
        if rest is not None:
            return [*rest, slot]
    return None


def find_piece(size_t address, list cursor not None):
    cdef Search search = Search(0, SEARCHED_PER_STEP + len(cursor))
    rest = search_node((<const Tree *>address).top, cursor, &search)
    return rest or [], search.largest


@cython.final
cdef class DocumentSender(Sender):
    cdef Buffer stack

    def __dealloc__(self):
        buffer_free(&self.stack)

    cdef int write(self, Buffer *out, size_t size) except -1:
        cdef Item item = Item(KIND_ARRAY, 0, 0, NULL, 0, (<const Tree *>self.value).top)
        cdef size_t length, end = out.used + size
        cdef const char *name
        if self.stack.data == NULL:
            self.add(out, NULL, 0, &item)
        cdef Frame *frame = unfinished(&self.stack)
        while frame != NULL and out.used <= end:
            length = 0
            name = node_name(frame.node, frame.slot, &length) if frame.node.is_object else NULL
            node_read(frame.node, frame.slot, &item)
            frame.slot = node_next(frame.node, frame.slot)
            frame.left -= 1
            self.add(out, name, length, &item)
            frame = unfinished(&self.stack)
        return 0

    cdef void add(self, Buffer *out, const char *name, size_t length, const Item *item) noexcept:
        cdef int64_t bits = item.integer
        if item.kind == KIND_DOUBLE:
            memcpy(&bits, &item.number, sizeof(bits))
        cdef Token token = Token(item.kind, length, item.length, bits)
        if item.node != NULL:
            token.length, token.bits = item.node.count, item.node.heap_used
            push(&self.stack, item.node, item.node.count)
        buffer_append(out, &token, sizeof(token))
        buffer_append(out, name, length)
        buffer_append(out, item.text, item.length)


@cython.final
cdef class DocumentReceiver(Receiver):
    cdef Buffer stack
    cdef public bint writes_text    # also write the document as JSON text, for the AOF
    cdef Buffer text

    def __dealloc__(self):
        buffer_free(&self.stack)
        buffer_free(&self.text)

    def take_text(self) -> bytes:
        """Return the JSON text of what has been read since the last call."""
        text = self.text.data[:self.text.used] if self.text.used else b""
        self.text.used = 0
        return text

    cdef int write_text(self, const Node *parent, const char *name, size_t length,
                        const Item *item) except -1:
        """Write a value that has just been added to `parent`, or the bracket that opens it."""
        if parent.count > 1:
            buffer_append(&self.text, b",", 1)
        if parent.is_object:
            write_string(&self.text, name, length)
            buffer_append(&self.text, b":", 1)
        if item.node == NULL:
            return write_item(&self.text, item)
        buffer_append(&self.text, b"{" if item.node.is_object else b"[", 1)
        return 0

    cdef void close_brackets(self) noexcept:
        """Pop the complete nodes. The first frame is the tree's top node, which has no brackets."""
        cdef const Frame *frame
        while self.stack.used > sizeof(Frame):
            frame = <const Frame *>(self.stack.data + self.stack.used) - 1
            if frame.left:
                return
            buffer_append(&self.text, b"}" if frame.node.is_object else b"]", 1)
            self.stack.used -= sizeof(Frame)

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef const char *end = data + n
        while data < end:
            data += self.add(pool, <const Token *>data, end - data)
        return unfinished(&self.stack) != NULL

    cdef size_t add(self, Pool *pool, const Token *token, size_t available) except 0:
        """Add one value, and return how many bytes of the stream it takes."""
        cdef Frame *frame = unfinished(&self.stack)
        cdef Tree *tree = <Tree *>self.value
        cdef uint64_t before = pool.bytes
        if available < sizeof(Token) or (frame == NULL) != (tree == NULL):
            raise AssertionError("another shard sent a broken piece")
        cdef const char *name = <const char *>(token + 1)
        cdef Item item = Item(<Kind>token.kind, token.bits, 0, name + token.name_length,
                              token.length if token.kind == KIND_STRING else 0, NULL)
        cdef size_t text_bytes = token.name_length + item.length
        if sizeof(Token) + text_bytes > available:
            raise AssertionError("another shard sent a broken piece")
        memcpy(&item.number, &item.integer, sizeof(item.number))
        if item.kind >= KIND_ARRAY:
            item.node = node_new(pool, item.kind == KIND_OBJECT, token.length, token.bits)
        if tree == NULL:
            tree = <Tree *>pool_zeroed(pool, sizeof(Tree))
            tree.top = item.node
            self.value = tree
        else:
            node_append(pool, frame.node, name, token.name_length, &item)
            frame.left -= 1
            if self.writes_text:
                self.write_text(frame.node, name, token.name_length, &item)
            tree.size += text_bytes + VALUE_BYTES * (2 if frame.node.is_object else 1)
        if item.node != NULL:
            push(&self.stack, item.node, token.length)
        if self.writes_text:
            self.close_brackets()
        tree.footprint += pool.bytes - before
        return sizeof(Token) + text_bytes
