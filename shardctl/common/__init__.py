"""Client, command-line options, parsers and output code shared by shardctl's subcommands."""
