"""Time series, as in RedisTimeSeries. docs/internals/timeseries.md describes the design."""
