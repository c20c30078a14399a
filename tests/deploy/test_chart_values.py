"""Render the Helm chart with the values that adapt it to a cluster's conventions."""

import re
import subprocess

import pytest

from actors.system.footprint import advised_maxmemory, feature_bytes
from protocol.version import SHARDIS_VERSION
from scripts import chart
from tests.deploy.kubernetes import CHART, program

pytestmark = pytest.mark.distributed

EVERYTHING = "backup.destination=s3://bucket,metrics.serviceMonitor=true"


def render(*options, source=CHART):
    command = [program("helm"), "template", "db", source, "--set", EVERYTHING, *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_every_pod_gets_the_labels_and_the_priority_but_keeps_its_selector():
    labels = r"podLabels.team=shop,podLabels.app\.kubernetes\.io/component=other"
    text = render("--set", f"{labels},priorityClassName=high")
    assert text.count('"team":"shop"') == text.count('priorityClassName: "high"') == 2
    assert '"other"' not in text


def test_an_existing_secret_may_have_other_keys():
    keys = "auth.passwordKey=a,auth.readonlyPasswordKey=b,auth.metricsPasswordKey=c"
    assert "needs auth.existingSecret" in render("--set", keys)
    text = render("--set", f"{keys},auth.existingSecret=mine")
    assert set(re.findall(r'name: "mine"\n +key: "(.*)"', text)) == {"a", "b", "c"}
    assert not re.search(r"key: .*password", text)


def test_values_from_before_these_options_render_as_the_defaults():
    """`helm upgrade --reuse-values` leaves out the values that the installed chart lacked."""
    new = "auth.passwordKey auth.readonlyPasswordKey replBacklogSize podLabels priorityClassName"
    secret = "--set", "auth.existingSecret=mine"
    assert render(*secret, *(f"--set={name}=null" for name in new.split())) == render(*secret)


def test_the_small_preset_fits_one_node_and_holds_what_it_says():
    text = render("--values", CHART / "values-small.yaml")
    assert "requiredDuringScheduling" not in text
    assert '"limits":{"cpu":"1","memory":"512Mi"}' in text
    backlog_mb = int(re.search(r"repl-backlog-size (\d+)mb", text)[1])
    replication = feature_bytes({"repl-backlog-size": backlog_mb << 20})
    assert advised_maxmemory(512 << 20, 1, 1, replication) >= 250 << 20


def test_a_packaged_chart_names_the_image_of_its_release(tmp_path):
    program("helm")
    chart.package("registry.test:5000/shardis", str(tmp_path))
    (package,) = tmp_path.glob("*.tgz")
    images = set(re.findall(r'image: "(.*)"', render(source=package)))
    assert images == {f"registry.test:5000/shardis:{SHARDIS_VERSION}"}


def test_the_backup_stays_readable_through_the_fs_group():
    assert '{name: SHARDIS_UMASK, value: "027"}' in render("--show-only", "templates/backup.yaml")
