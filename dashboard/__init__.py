"""The dashboard: a page that shows a running server, and metrics for Prometheus.

main        the process: started by the router, told what it must know on its standard input
app         HTTP: pages, figures, actions; who may have them
visitors    sessions of people, each with a connection of its own to the server
sampler     looks at the server at intervals; an hour of history
shard_history  per-shard time series for the charts
figures     what a look has found, as the page gets it;  alerts: what is wrong with it
metrics     the same for Prometheus
connection  a client of the server's public port
static/     the page itself, without a build step; uplot/ is uPlot, with its licence
"""
