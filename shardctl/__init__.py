"""shardctl, the command-line tool that administers a server through its public ports."""
