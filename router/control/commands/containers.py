"""Declares the admin commands that only group subcommands and do nothing themselves."""

from protocol.errors import unknown_subcommand
from router.control.admin import Call, admin_command


@admin_command("ACL", arity=-2)
@admin_command("CONFIG", arity=-2)
@admin_command("LATENCY", arity=-2)
@admin_command("MODULE", arity=-2)
@admin_command("SHARDIS", arity=-2)
@admin_command("SLOWLOG", arity=-2)
async def container(call: Call) -> None:
    """Raise the unknown-subcommand error for a command that only has subcommands, such as ACL.

    Known subcommands never get here, because the dispatcher calls their own handlers.
    """
    raise unknown_subcommand(call.args)
