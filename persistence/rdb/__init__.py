"""Redis's RDB format: encoding, decoding, DUMP payloads, loading and merging files."""
