"""A thread that works through a queue; see thread.pxd."""

from libc.stdint cimport uint64_t
from libc.stdlib cimport calloc, free

from protocol.native cimport out_of_memory

cdef extern from "<pthread.h>" nogil:
    int pthread_create(pthread_t *, const void *, void *(*)(void *) noexcept nogil, void *)
    int pthread_join(pthread_t, void **)
    int pthread_detach(pthread_t)
    int pthread_mutex_init(pthread_mutex_t *, const void *)
    int pthread_mutex_destroy(pthread_mutex_t *)
    int pthread_mutex_lock(pthread_mutex_t *)
    int pthread_mutex_trylock(pthread_mutex_t *)
    int pthread_mutex_unlock(pthread_mutex_t *)
    int pthread_cond_init(pthread_cond_t *, const void *)
    int pthread_cond_destroy(pthread_cond_t *)
    int pthread_cond_wait(pthread_cond_t *, pthread_mutex_t *)
    int pthread_cond_signal(pthread_cond_t *)


cdef void *work_through(void *context) noexcept nogil:
    cdef WorkThread *thread = <WorkThread *>context
    cdef Work *work
    cdef bint left
    pthread_mutex_lock(&thread.mutex)
    while True:
        work = thread.first
        if work == NULL:
            if thread.stopping:
                break
            pthread_cond_wait(&thread.changed, &thread.mutex)
            continue
        thread.first = work.next
        if thread.first == NULL:
            thread.last = NULL
        pthread_mutex_unlock(&thread.mutex)
        thread.run(thread.owner, work)
        pthread_mutex_lock(&thread.mutex)
        thread.waiting -= 1
        thread.finished += 1
        if thread.done != NULL:
            thread.done(thread.owner, work)
    left = thread.left
    pthread_mutex_unlock(&thread.mutex)
    if left:
        let_go(thread)
    return NULL


cdef void let_go(WorkThread *thread) noexcept nogil:
    pthread_cond_destroy(&thread.changed)
    pthread_mutex_destroy(&thread.mutex)
    free(thread)


cdef WorkThread *work_thread_start(WorkFunction run, WorkFunction done, void *owner) noexcept nogil:
    cdef WorkThread *thread = <WorkThread *>calloc(1, sizeof(WorkThread))
    if thread == NULL:
        out_of_memory(sizeof(WorkThread))
    thread.run = run
    thread.done = done
    thread.owner = owner
    pthread_mutex_init(&thread.mutex, NULL)
    pthread_cond_init(&thread.changed, NULL)
    if pthread_create(&thread.thread, NULL, work_through, thread) != 0:
        let_go(thread)
        return NULL
    return thread


cdef void work_thread_stop(WorkThread *thread) noexcept nogil:
    cdef pthread_t number = thread.thread
    cdef bint left
    pthread_mutex_lock(&thread.mutex)
    thread.stopping = True
    left = thread.left = thread.waiting == 0
    pthread_cond_signal(&thread.changed)
    pthread_mutex_unlock(&thread.mutex)
    if left:
        pthread_detach(number)
        return
    pthread_join(number, NULL)
    let_go(thread)


cdef bint work_thread_give(WorkThread *thread, Work *work, uint64_t waiting_max) noexcept nogil:
    cdef bint taken
    pthread_mutex_lock(&thread.mutex)
    taken = thread.waiting < waiting_max
    if taken:
        work_thread_add(thread, work)
    pthread_mutex_unlock(&thread.mutex)
    return taken


cdef void work_thread_add(WorkThread *thread, Work *work) noexcept nogil:
    work.next = NULL
    if thread.last == NULL:
        thread.first = work
    else:
        thread.last.next = work
    thread.last = work
    thread.waiting += 1
    pthread_cond_signal(&thread.changed)


cdef void work_thread_lock(WorkThread *thread) noexcept nogil:
    pthread_mutex_lock(&thread.mutex)


cdef bint work_thread_try_lock(WorkThread *thread) noexcept nogil:
    return pthread_mutex_trylock(&thread.mutex) == 0


cdef void work_thread_unlock(WorkThread *thread) noexcept nogil:
    pthread_mutex_unlock(&thread.mutex)
