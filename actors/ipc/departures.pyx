"""See departures.pxd."""

import os

from libc.errno cimport errno
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from actors.ipc.delegations cimport (
    DEPARTURE_BUCKETS, DEPARTURES_PER_BUCKET, DepartureBucket, Departures, delegations_in,
    shared_load, shared_store, swap_if,
)
from actors.ipc.page cimport atomic_add
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer, buffer_reserve

cdef extern from "sys/epoll.h" nogil:
    ctypedef union epoll_data_t:
        uint64_t u64
    struct epoll_event:
        uint32_t events
        epoll_data_t data
    int epoll_create1(int)
    int epoll_ctl(int, int, int, epoll_event *)
    int epoll_wait(int, epoll_event *, int, int)
    int EPOLL_CLOEXEC, EPOLL_CTL_ADD, EPOLLRDHUP

cdef enum:
    HANGUPS_MAX = 65536         # per poll; only the part of the array in use takes memory

cdef epoll_event hangups[HANGUPS_MAX]
cdef Buffer watched             # by descriptor of this process: the last client added with it


cdef uint64_t *client_with(int fd) noexcept:
    cdef size_t missing, size = (<size_t>fd + 1) * sizeof(uint64_t)
    if watched.used < size:
        missing = size - watched.used
        memset(buffer_reserve(&watched, missing), 0, missing)
        watched.used = size
    return <uint64_t *>watched.data + fd


cdef inline Departures *departures_of(Rounds rounds) noexcept:
    return &delegations_in(rounds.base, rounds.size).departures


cdef inline DepartureBucket *bucket_of(Rounds rounds, uint64_t client_id) noexcept:
    return &departures_of(rounds).buckets[client_id % <uint64_t>DEPARTURE_BUCKETS]


cdef int64_t *find(Rounds rounds, uint64_t client_id) noexcept:
    cdef DepartureBucket *bucket = bucket_of(rounds, client_id)
    cdef int i
    for i in range(<int>DEPARTURES_PER_BUCKET if client_id else 0):
        if shared_load(&bucket.ids[i]) == <int64_t>client_id:
            return &bucket.ids[i]
    return NULL


def departures_descriptor(Rounds rounds not None):
    """The epoll set, which workers and shards must inherit. The first call creates it.

    Raises OSError.
    """
    cdef Departures *shared = departures_of(rounds)
    if not shared.has_epoll:
        shared.epoll_fd = epoll_create1(EPOLL_CLOEXEC)
        if shared.epoll_fd < 0:
            raise OSError(errno, os.strerror(errno))
        shared.has_epoll = True
    return shared.epoll_fd


cdef int watch_client(Rounds rounds, uint64_t client_id, int fd) except -1:
    cdef Departures *shared = departures_of(rounds)
    cdef int64_t *entry = find(rounds, client_id)
    cdef epoll_event event
    if entry != NULL:
        swap_if(entry, client_id, 0)
    if fd >= 0 and shared.has_epoll and client_with(fd)[0] != client_id:
        event.events = EPOLLRDHUP
        event.data.u64 = client_id
        # If the kernel is out of watches, the table still covers what the worker has noticed.
        if epoll_ctl(<int>shared.epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0:
            client_with(fd)[0] = client_id
    return 0


cdef void note_departure(Rounds rounds, uint64_t client_id) noexcept:
    cdef DepartureBucket *bucket = bucket_of(rounds, client_id)
    cdef int64_t count
    if find(rounds, client_id) == NULL:
        count = atomic_add(&bucket.count, 1)
        shared_store(&bucket.ids[count % <int64_t>DEPARTURES_PER_BUCKET], client_id)


cdef bint has_departed(Rounds rounds, uint64_t client_id) noexcept:
    cdef Departures *shared = departures_of(rounds)
    cdef bint is_closed = False
    cdef int i
    if shared.has_epoll and find(rounds, client_id) == NULL:
        for i in range(epoll_wait(<int>shared.epoll_fd, hangups, HANGUPS_MAX, 0)):
            is_closed |= hangups[i].data.u64 == client_id
            note_departure(rounds, hangups[i].data.u64)     # a line of them needs only one poll
    return is_closed or find(rounds, client_id) != NULL
