"""File primitives: the writer thread, checksums and the layout of the data directory."""
