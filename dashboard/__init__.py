"""Serves the web dashboard and the Prometheus metrics endpoint. The main modules are:

main           the entry point; the router starts this process and configures it through stdin
app            HTTP routes and access control
sessions       dashboard sessions, each with its own connection to the server
sampler        polls the server with INFO
stats          turns an INFO sample into the stats on the page
alerts         threshold rules for those stats
history        an hour of server-wide and per-slot stats for the charts
shard_history  per-shard time series for the charts
panels         the data and actions of the page's panels
metrics        the stats in Prometheus format
connection     a client of the server's public port
static/        the page, which needs no build step; uplot/ holds uPlot and its licence
"""
