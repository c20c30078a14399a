"""shardctl completion: lets a shell complete subcommands, options and directives."""

from __future__ import annotations

from typing import Final

import click
from click.shell_completion import CompletionItem, get_completion_class

SHELLS: Final = ("bash", "zsh", "fish")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print a shell completion script.

    For bash, add this to ~/.bashrc: eval "$(shardctl completion bash)"

    For zsh, add this to ~/.zshrc: eval "$(shardctl completion zsh)"

    For fish, run: shardctl completion fish > ~/.config/fish/completions/shardctl.fish
    """
    root = click.get_current_context().find_root().command
    chosen = get_completion_class(shell)
    assert chosen is not None, shell
    click.echo(chosen(root, {}, "shardctl", "_SHARDCTL_COMPLETE").source())


def directives(
    context: click.Context, parameter: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Return the shell completions for a partly typed configuration directive name."""
    from router.config import DIRECTIVES

    return [CompletionItem(one.name) for one in DIRECTIVES if one.name.startswith(incomplete)]
