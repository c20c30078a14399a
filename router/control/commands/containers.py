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
    """Declare the containers. The dispatcher runs their subcommands."""
    raise unknown_subcommand(call.args)
