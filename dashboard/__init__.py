"""Serves the web dashboard and the Prometheus metrics endpoint.

main        the process, which the router starts and configures through stdin
app         HTTP routes and access control
sessions    dashboard sessions, each with its own connection to the server
sampler     polls the server, and keeps an hour of history
shard_history  per-shard time series for the charts
stats       turns a sample into the stats on the page
alerts      threshold rules for those stats
metrics     the stats in Prometheus format
connection  a client of the server's public port
static/     the page, which needs no build step; uplot/ holds uPlot and its licence
"""
