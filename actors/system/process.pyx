"""What our processes ask of Linux: to die with their parent, names for ps, a line when they crash.

The C variables below are of the process itself, of which there is one, and not of a server.
"""

import os

from actors.system.proc_stat import Field, read_stat

from libc.string cimport memcpy, memset, strlen
from posix.fcntl cimport O_APPEND, O_CREAT, O_NONBLOCK, O_WRONLY
from posix.fcntl cimport open as c_open
from posix.unistd cimport dup2

cdef extern from "<unistd.h>" nogil:
    char **environ
    int getpid()
    Py_ssize_t write(int descriptor, const void *data, size_t size)

cdef extern from "<signal.h>" nogil:
    ctypedef struct sigaction_t "struct sigaction":
        void (*sa_handler)(int) noexcept nogil
        int sa_flags
    int sigaction(int number, const sigaction_t *action, sigaction_t *before)
    int raise_signal "raise"(int number)
    const int SA_ONSTACK

cdef extern from "<malloc.h>" nogil:
    int mallopt(int option, int value)
    const int M_ARENA_MAX

cdef extern from "<string.h>" nogil:
    char *strdup(const char *text)

cdef extern from "<sys/prctl.h>" nogil:
    int prctl(int option, ...)
    const int PR_SET_PDEATHSIG
    const int PR_SET_NAME
    const int PR_SET_THP_DISABLE

# Of this process: where its arguments are, and how long they were with the environment.
cdef char *_title_start = NULL
cdef size_t _title_size = 0

cdef enum:
    CRASH_SIGNALS_MAX = 8

cdef int _crash_descriptor = -1
cdef bytes _crash_path_owner = b""
cdef const char *_crash_path = b""
cdef int _crash_signals[CRASH_SIGNALS_MAX]
cdef sigaction_t _crash_before[CRASH_SIGNALS_MAX]


def die_with_parent(int signal_number, int parent):
    """Have the kernel send a signal to this process when its parent dies.

    Raises ProcessLookupError when `parent` has died before the request could be made, which
    the kernel would not tell.
    """
    cdef unsigned long none = 0
    if prctl(PR_SET_PDEATHSIG, <unsigned long>signal_number, none, none, none) != 0:
        raise OSError("PR_SET_PDEATHSIG was refused")
    if os.getppid() != parent:
        raise ProcessLookupError(f"the parent process {parent} is gone")


def disable_huge_pages() -> bool:
    """Turn transparent huge pages off for this process and its future children, if possible."""
    cdef unsigned long none = 0
    return prctl(PR_SET_THP_DISABLE, <unsigned long>1, none, none, none) == 0


def use_one_arena() -> None:
    """Make all threads of this process and its future children allocate from the main heap.

    malloc_trim does not return the top of any other arena, such as the one in which libzmq's
    thread would receive large replies. Call this before the first thread starts.
    """
    mallopt(M_ARENA_MAX, 1)


def set_name(bytes name):
    """Name this process as top and ps -o comm show it; the kernel keeps 15 bytes."""
    cdef const char *text = name
    prctl(PR_SET_NAME, text, <unsigned long>0, <unsigned long>0, <unsigned long>0)


def set_title(bytes title):
    """Have ps and /proc/PID/cmdline show this instead of the arguments. O(environment).

    The kernel shows the memory where it put the arguments, and, when those end without a NUL, goes
    on into the environment after them. So the title may take both; the environment moves away
    first. A longer title is cut. Does nothing where the kernel does not tell the addresses.
    """
    global _title_start, _title_size
    cdef Py_ssize_t i = 0
    cdef char *moved
    cdef size_t length
    if _title_start == NULL:
        first, behind, next_, last = read_stat(
            Field.ARG_START, Field.ARG_END, Field.ENV_START, Field.ENV_END)
        if not first or behind != next_ or not first < behind <= last:
            return
        while environ != NULL and environ[i] != NULL:
            moved = strdup(environ[i])
            if moved == NULL:
                raise MemoryError
            environ[i] = moved
            i += 1
        _title_start = <char *><size_t>first
        _title_size = <size_t>last - <size_t>first
    length = min(<size_t>len(title), _title_size - 1)
    memset(_title_start, 0, _title_size)
    memcpy(_title_start, <const char *>title, length)


cdef void _crashed(int number) noexcept nogil:
    # Only what is safe in a signal handler: no allocation, no lock, no Python.
    cdef char text[96]
    cdef size_t used = 0
    cdef int i
    cdef int reopened = c_open(_crash_path, O_WRONLY | O_APPEND | O_CREAT | O_NONBLOCK, 0o666)
    if reopened >= 0:
        dup2(reopened, _crash_descriptor)
    used = _put_number(text, used, getpid())
    used = _put_text(text, used, b":C # shardis crashed by signal: ")
    used = _put_number(text, used, number)
    used = _put_text(text, used, b"\n")
    if write(_crash_descriptor, text, used) < 0:
        pass
    for i in range(CRASH_SIGNALS_MAX):
        if _crash_signals[i] == number:
            sigaction(number, &_crash_before[i], NULL)
    raise_signal(number)  # goes to the handler that was there before, once this one has returned


cdef size_t _put_text(char *into, size_t used, const char *text) noexcept nogil:
    cdef size_t length = strlen(text)
    memcpy(into + used, text, length)
    return used + length


cdef size_t _put_number(char *into, size_t used, int number) noexcept nogil:
    cdef int divisor = 1
    while number // divisor >= 10:
        divisor *= 10
    while divisor:
        into[used] = <char>(c"0" + number // divisor % 10)
        used += 1
        divisor = divisor // 10
    return used


def announce_crashes(int descriptor, signals, bytes path not None):
    """Write a line to a descriptor when one of these signals arrives, before what is done then now.

    The descriptor is first reopened from `path`, if possible, as the log may have been rotated.
    Handlers that are set later take the place of this one; forked processes inherit it.
    """
    global _crash_descriptor, _crash_path, _crash_path_owner
    cdef sigaction_t action, before
    cdef int i
    if len(signals) > CRASH_SIGNALS_MAX:
        raise ValueError("too many signals")
    _crash_descriptor = descriptor
    _crash_path = path
    _crash_path_owner = path
    for i, number in enumerate(signals):
        _crash_signals[i] = number
        memset(&action, 0, sizeof(action))
        action.sa_handler = _crashed
        # On the other stack, if there is one: the usual one may be what has overflowed.
        action.sa_flags = SA_ONSTACK
        if sigaction(number, &action, &before) != 0:
            raise OSError(f"signal {number} cannot be handled")
        if before.sa_handler != _crashed:
            _crash_before[i] = before
