"""Tables in shared memory, by which workers route time series commands.

They are apart from shards/modules/timeseries because eviction and the lane also use them.
"""
