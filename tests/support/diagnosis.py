"""Reads the results of the health checks from `shardctl doctor`, the dashboard and /metrics."""

from __future__ import annotations

import json
import re

from tests.support.patience import until
from tests.support.shardctl import shardctl


def doctor(server, *words):
    return json.loads(shardctl(server, "doctor", "--json", *words).stdout)


def findings(server, *words):
    """Return the text of doctor's findings and notes by check, except those about this machine."""
    report, found = doctor(server, *words), {}
    for one in report["findings"] + report["notes"]:
        if one["name"] not in ("kernel", "disk"):
            found[one["name"]] = f"{found.get(one['name'], '')}{one['what']} {one['remedy']} "
    return found


def await_finding(server, name, *words):
    return until(lambda: findings(server, *words).get(name), 30)


def levels(browser):
    answer = browser.request("/metrics")
    assert answer.status == 200
    series = re.findall(r'^shardis_check{check="(\w+)"} (\S+)', answer.body.decode(), re.M)
    return {name: float(value) for name, value in series}


def alerts(browser):
    return {one["name"]: one["text"] for one in browser.frame()["alerts"]}
