"""Time series, as in RedisTimeSeries. docs/internals/types.md describes the design."""
