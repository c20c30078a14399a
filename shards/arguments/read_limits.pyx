"""Applies MAXCOUNT and MAXSIZE to a read that runs as one command per stream."""

from protocol.numbers import parse_int64
from protocol.replies import elements, reply_end
from shards.arguments.options import word

from libc.stdint cimport UINT64_MAX, uint64_t

LIMITS = (b"MAXCOUNT", b"MAXSIZE")
PAST_ALL = b"18446744073709551615-18446744073709551614"     # a history from here is empty


def read_options(list args not None):
    cdef Py_ssize_t at = 1, end
    cdef dict options = {}
    while at + 1 < len(args) and (name := word(args[at])) != b"STREAMS":
        end = at + (3 if name == b"GROUP" else 1 if name == b"NOACK" else 2)
        options[name] = args[at + 1:end]
        at = end
    return options


def has_limits(list args not None):
    return not read_options(args).keys().isdisjoint(LIMITS)


cdef uint64_t limit_of(dict options, bytes name) except? 0:
    return parse_int64(options[name][0]) if name in options else UINT64_MAX


cdef list fitting(list args, list parts):
    """(header, entries) of each stream that the read gets to; the header is None if it has none.

    A part is a stream's share of the reply, or b"".
    """
    cdef dict options = read_options(args)
    cdef uint64_t entries_max = limit_of(options, b"MAXCOUNT"), count = 0
    cdef uint64_t bytes_max = limit_of(options, b"MAXSIZE"), size = 0
    cdef list found = [], kept
    cdef bytes part
    for part in parts:
        if not is_within(count, size, entries_max, bytes_max):
            break
        kept = []
        if not part:
            found.append((None, kept))
            continue
        end = reply_end(part, part.index(b"$"))     # of the key
        size += end
        for entry in elements(part[end:]):
            if not is_within(count, size, entries_max, bytes_max):
                break
            kept.append(entry)
            count += 1
            size += len(entry)
        size += len(b"*%d\r\n" % len(kept))
        found.append((part[:end], kept))
    return found


def stream_parts(list replies not None):
    return [b"" if reply in (b"*-1\r\n", b"_\r\n") else reply.partition(b"\r\n")[2]
            for reply in replies]


def split_parts(bytes reply not None, list keys not None):
    cdef list parts = []
    cdef Py_ssize_t end, at = reply.index(b"\n") + 1
    cdef bint is_map = reply.startswith(b"%")
    for key in keys:
        end = at
        if reply.startswith(b"%b$%d\r\n%b\r\n" % (b"" if is_map else b"*2\r\n", len(key), key), at):
            end = reply_end(reply, reply_end(reply, at) if is_map else at)
        parts.append(reply[at:end])
        at = end
    return parts


def trim_parts(list args not None, list parts not None):
    if not has_limits(args):
        return parts
    return [b"%b*%d\r\n%b" % (head, len(kept), b"".join(kept))
            for head, kept in fitting(args, parts) if head is not None]


def exact_calls(list calls not None, list parts not None):
    cdef list exact = []
    cdef dict options = read_options(calls[0])
    head = [calls[0][0]]
    for name, values in options.items():
        if name != b"COUNT" and name not in LIMITS:
            head += name, *values
    for (*_, key, id), (header, kept) in zip(calls, fitting(calls[0], parts)):
        if header is not None and not kept:     # its name may have used up MAXSIZE
            id = PAST_ALL
        exact.append([*head, b"COUNT", b"%d" % max(len(kept), 1), b"STREAMS", key, id])
    return exact
