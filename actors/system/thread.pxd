"""A thread that works through a queue, for a process whose own thread must not wait.

    thread = work_thread_start(run, done, owner)
    work_thread_give(thread, &mine.work, limit)     `mine` begins with a Work, which is the queue's
    work_thread_stop(thread)                        what waits is still done

Contract
1. `run(owner, work)` is called in the thread, for one after another in the order in which they were
   given, without the GIL. `done(owner, work)` follows, with the mutex locked; it may be NULL.
2. Giving never blocks for longer than `done` takes, and needs no GIL.
3. The owner may keep more behind the same mutex (`work_thread_lock`).
4. Stopping a thread that has nothing to do never blocks: a thread of low priority can take
   milliseconds to end.
"""

from libc.stdint cimport uint64_t

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_t:
        pass
    ctypedef struct pthread_mutex_t:
        pass
    ctypedef struct pthread_cond_t:
        pass

cdef struct Work:
    Work *next

ctypedef void (*WorkFunction)(void *owner, Work *work) noexcept nogil

cdef struct WorkThread:
    WorkFunction run
    WorkFunction done
    void *owner
    pthread_t thread
    pthread_mutex_t mutex       # guards all below
    pthread_cond_t changed
    Work *first
    Work *last
    uint64_t waiting            # in the queue, or running
    uint64_t finished
    bint stopping
    bint left                   # nobody waits for its end: it frees this itself

# NULL: no thread could be made.
cdef WorkThread *work_thread_start(WorkFunction run, WorkFunction done, void *owner) noexcept nogil
# Do all that waits, and return when that is done.
cdef void work_thread_stop(WorkThread *thread) noexcept nogil
# False: so many wait already, and this one was not taken.
cdef bint work_thread_give(WorkThread *thread, Work *work, uint64_t waiting_max) noexcept nogil
# The same for who has locked the mutex.
cdef void work_thread_add(WorkThread *thread, Work *work) noexcept nogil
cdef void work_thread_lock(WorkThread *thread) noexcept nogil
# Whether the mutex is locked now; False: the thread has it, and may not be running.
cdef bint work_thread_try_lock(WorkThread *thread) noexcept nogil
cdef void work_thread_unlock(WorkThread *thread) noexcept nogil
