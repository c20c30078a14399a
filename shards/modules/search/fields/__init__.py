"""The indexes of TAG, NUMERIC, GEO and TEXT fields, on one shard."""
