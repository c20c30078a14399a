"""Defines the error texts that clients see. Differential tests compare them with redis-server's."""

from collections.abc import Sequence


class CommandError(Exception):
    """An error reply for the client. `args[0]` is its text as bytes, without the leading dash.

    A handler must raise it before changing anything.
    """

    def __init__(self, message: bytes) -> None:
        super().__init__(message)
        self.message = message


class ProtocolError(Exception):
    """Input is not valid RESP. `text` is sent to the client before the connection closes.

    `commands` holds the complete commands that preceded the error in the same input.
    """

    def __init__(self, text: bytes, commands: list[list[bytes]] | None = None) -> None:
        super().__init__(text)
        self.text = text
        self.commands = commands or []


SYNTAX = b"ERR syntax error"
INTERNAL_ERROR = b"ERR internal error"  # a bug, whose details are in the server log
WRONG_TYPE = b"WRONGTYPE Operation against a key holding the wrong kind of value"
NOT_INTEGER = b"ERR value is not an integer or out of range"
NOT_FLOAT = b"ERR value is not a valid float"
OVERSIZE_ERROR = b"ERR reply exceeds client-output-buffer-limit"
OVERSIZE_REPLY = b"-%b\r\n" % OVERSIZE_ERROR
NO_SUCH_KEY = b"ERR no such key"
SAME_OBJECT = b"ERR source and destination objects are the same"
NAN_OR_INFINITY = b"ERR increment would produce NaN or Infinity"
DEMOTED = (
    b"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)
READ_ONLY = b"READONLY You can't write against a read only replica."
NO_REPLICAS = b"NOREPLICAS Not enough good replicas to write."
UNCONFIRMED = b"NOREPLICAS No replica is confirming writes, which min-sync-replicas requires."
STUCK = b"STUCK "  # followed by the cause; unlike LOADING, sentinels take it to mean down
UNBLOCKED = b"UNBLOCKED client unblocked via CLIENT UNBLOCK"
OUT_OF_MEMORY = b"OOM command not allowed when used memory > 'maxmemory'."
CONTAINER_FULL = b"OOM command not allowed when the server's container is nearly out of memory."
MISCONF_AOF = b"MISCONF Errors writing to the AOF file: "
LOADING = b"LOADING Redis is loading the dataset in memory"
BUSY = b"BUSY Redis is busy running a script. You can only call %b KILL or SHUTDOWN NOSAVE."
CROSS_SLOT = b"CROSSSLOT Keys in request don't hash to the same slot"
CLUSTER_DOWN = b"CLUSTERDOWN The cluster is down"
CLUSTER_DOWN_READS = b"CLUSTERDOWN The cluster is down and only accepts read commands"
SLOT_UNSERVED = b"CLUSTERDOWN Hash slot not served"
TRY_AGAIN = b"TRYAGAIN Multiple keys request during rehashing of slot"
CLUSTER_DISABLED = b"ERR This instance has cluster support disabled"
NOT_IN_CLUSTER = b"ERR %s is not allowed in cluster mode"

SHOWN_BYTES_MAX = 128  # limit on client-supplied names quoted in an error


def quoted(argument: bytes, bytes_max: int | None = None) -> bytes:
    """Return an argument cut at its first NUL and at `bytes_max`, as Redis quotes it in errors."""
    return argument.partition(b"\0")[0][:bytes_max]


def unknown_command(args: Sequence[bytes]) -> CommandError:
    """Build the "unknown command" error, which quotes the first arguments."""
    beginning = b""
    for argument in args[1:]:
        if len(beginning) >= SHOWN_BYTES_MAX:
            break
        beginning += b"'%b' " % quoted(argument, SHOWN_BYTES_MAX - len(beginning))
    text = b"ERR unknown command '%b', with args beginning with: %b"
    return CommandError(text % (quoted(args[0], SHOWN_BYTES_MAX), beginning))


def unknown_subcommand(args: Sequence[bytes]) -> CommandError:
    """Build the "unknown subcommand" error for a container command."""
    name = quoted(args[1], SHOWN_BYTES_MAX)
    return CommandError(b"ERR unknown subcommand '%b'. Try %b HELP." % (name, args[0].upper()))


def bad_subcommand(args: Sequence[bytes]) -> CommandError:
    """Build the "unknown subcommand or wrong number of arguments" error.

    It is for subcommands that check their own argument count.
    """
    text = b"ERR unknown subcommand or wrong number of arguments for '%b'. Try %b HELP."
    return CommandError(text % (quoted(args[1], SHOWN_BYTES_MAX), args[0].upper()))


def wrong_count(name: bytes) -> CommandError:
    """Build the "wrong number of arguments" error from a command's full name."""
    return CommandError(b"ERR wrong number of arguments for '%b' command" % name.lower())
