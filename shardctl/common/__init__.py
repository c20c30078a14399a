"""The connection, options, parsers and output that the subcommands share."""
