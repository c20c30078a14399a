"""Install the Helm chart on a real API server, and run the pods that it describes."""

import base64
import contextlib
import http.client
import itertools
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.deploy.containers import Runtime
from tests.deploy.groups import PRIMARY, SENTINEL, SERVER, SMALL, Group
from tests.deploy.kubernetes import Kubernetes
from tests.deploy.pods import Pod
from tests.support.certificates import certificates, client_context

pytestmark = [pytest.mark.distributed, pytest.mark.timeout(600)]

NAME, DOMAIN = "db-shardis", "shop.svc.cluster.local"
BACKUP = {"destination": "/backup/db", "existingClaim": "backups"}
INVALID = {
    "replicas": {"replicas": 2},
    "existingClaim": {"backup": {"destination": "/backup/db"}},
}


@contextlib.contextmanager
def api_server(folder):
    with Kubernetes(folder) as api:
        api.start()
        labels = {"pod-security.kubernetes.io/warn": "restricted"}
        api.create("/api/v1/namespaces", {"metadata": {"name": "shop", "labels": labels}})
        yield api


def release(api, verb, *flags, **values):
    assert api.helm(verb, {"config": SMALL, **values}, *flags) == ""
    return SimpleNamespace(
        servers=api.objects("statefulsets", "apis/apps/v1")[NAME],
        backup=api.objects("deployments", "apis/apps/v1").get(f"{NAME}-backup"),
        budget=api.objects("poddisruptionbudgets", "apis/policy/v1")[NAME]["spec"],
        services={name: one["spec"] for name, one in api.objects("services").items()},
        secrets=api.secrets(),
    )


def check_routing(installed):
    servers, backup = (one["spec"]["template"] for one in (installed.servers, installed.backup))
    ports = {one["name"]: one["containerPort"] for one in servers["spec"]["containers"][0]["ports"]}
    [[term]] = servers["spec"]["affinity"]["podAntiAffinity"].values()
    selectors = [term["labelSelector"]["matchLabels"], installed.budget["selector"]["matchLabels"]]
    for name, target in ((NAME, PRIMARY), (f"{NAME}-read", SERVER)):
        assert ports[installed.services[name]["ports"][0]["targetPort"]] == target
        selectors.append(installed.services[name]["selector"])
    for selector in selectors:
        assert selector.items() <= servers["metadata"]["labels"].items()
        assert not selector.items() <= backup["metadata"]["labels"].items()
    for number in range(3):
        service = installed.services[f"{NAME}-{number}"]
        assert service["selector"] == {"statefulset.kubernetes.io/pod-name": f"{NAME}-{number}"}
        assert {one["targetPort"] for one in service["ports"]} == {PRIMARY, SERVER, SENTINEL}
        assert service["publishNotReadyAddresses"]
    assert installed.servers["spec"]["podManagementPolicy"] == "Parallel"


def check_rollout_guard(api, installed):
    api.create("/api/v1/namespaces/shop/serviceaccounts", {"metadata": {"name": "default"}})
    spec = {"containers": [{"name": "server", "image": "shardis"}]}
    for number in range(3):
        pod = {"metadata": {"name": f"{NAME}-{number}"}, "spec": spec}
        api.create("/api/v1/namespaces/shop/pods", pod)
        api.set_ready(f"{NAME}-{number}", number != 0)
    assert f"{NAME}-0 is not ready" in api.helm("upgrade", {"maxmemory": "2gb"})
    assert api.objects("statefulsets", "apis/apps/v1")[NAME] == installed.servers
    held = release(api, "upgrade", "--server-side=false", updateStrategy="OnDelete")
    assert held.servers["spec"]["updateStrategy"] == {"type": "OnDelete"}
    api.set_ready(f"{NAME}-0", True)
    api.set_ready(f"{NAME}-2", False)  # the rollout replaces this pod first
    assert release(api, "upgrade").servers["spec"]["updateStrategy"]["type"] == "RollingUpdate"


class StatefulSet(Group):
    def __init__(self, runtime, installed, password, tls=None):
        addresses = [installed.services[f"{NAME}-{n}"]["clusterIP"] for n in range(3)]
        super().__init__(runtime, addresses, password, tls)
        self.hosts = [runtime.add_host(f"{NAME}-{n}.{DOMAIN}", addresses[n]) for n in range(3)]
        self.pods, self._sources = {}, itertools.count(130)

    def start(self, installed, *numbers):
        for number in numbers:
            host, name = self.hosts[number], f"{NAME}-{number}"
            self.runtime.set_source_address(host, f"192.0.2.{next(self._sources)}")
            self.pods[number] = Pod(self.runtime, host, name, installed.servers, installed.secrets)

    def view(self, number):
        [[fields]] = self.call(number, SENTINEL, "SENTINEL MASTERS")
        return dict(zip(fields[::2], fields[1::2], strict=True))

    def wait_ready(self):
        """Wait until all pods are ready, and return the number of the primary's pod.

        Each sentinel must also know the primary, both replicas and the other two sentinels.
        """

        def agreed():
            primary = self.primary()
            wanted = {"ip": f"{NAME}-{primary}.{DOMAIN}", "flags": "master"}
            wanted |= {"num-slaves": "2", "num-other-sentinels": "2"}
            return all(wanted.items() <= self.view(n).items() for n in range(3)) and [primary]

        [primary] = self.until(agreed)
        self.until(lambda: all(pod.passes("readinessProbe") for pod in self.pods.values()))
        return primary

    def metrics(self, number, password):
        login = base64.b64encode(f"metrics:{password}".encode()).decode()
        connection = http.client.HTTPConnection(self.addresses[number], 8379, timeout=30)
        with contextlib.closing(connection):
            self.runtime.inside(connection.connect)
            connection.request("GET", "/metrics", headers={"Authorization": f"Basic {login}"})
            return connection.getresponse().read().decode()


def test_a_release_keeps_its_passwords_roles_and_data(tmp_path):
    """Install the Helm chart, lose the primary and its volume, and then upgrade the release.

    This is one long test, because starting the API server and the pods is slow.
    """
    with api_server(tmp_path) as api:
        for name, values in INVALID.items():
            assert name in api.helm("install", values)
        first = release(api, "install", metrics={"enabled": False})
        second = release(api, "upgrade", backup=BACKUP, maxmemory="1gb")
        check_rollout_guard(api, second)
    passwords = first.secrets[NAME]
    assert len(set(passwords.values())) == 3
    assert second.secrets[NAME] == passwords
    check_routing(second)

    with Runtime() as runtime:
        group = StatefulSet(runtime, first, passwords["password"])
        pods = group.pods

        # A pod that cannot reach a majority is alive but not ready: no restart, and no clients.
        group.start(first, 0)
        group.until(lambda: group.call(0, SERVER, "PING")[0].startswith("NOPRIMARY"))
        group.until(lambda: pods[0].passes("startupProbe") and pods[0].passes("livenessProbe"))
        assert not pods[0].passes("readinessProbe")
        group.start(first, 1, 2)
        primary = group.wait_ready()
        group.write()
        login = "readonly", passwords["readonly-password"]
        replies = group.call(primary, SERVER, "GET key0", "DEL key0", "CLIENT PAUSE 1", login=login)
        assert [reply.split()[0] for reply in replies] == ["key0", "NOPERM", "NOPERM"]
        for port in (PRIMARY, SERVER, SENTINEL):
            assert group.call(primary, port, "PING", login=["wrong"])[0].startswith("NOAUTH")

        # The primary restarts immediately, without its data or its sentinel's state.
        pods[primary].kill()
        assert not pods[primary].passes("livenessProbe")
        shutil.rmtree(runtime.volume(pods[primary].name))
        group.start(first, primary)
        primary = group.wait_ready()
        group.check_data()

        # The upgrade replaces the new primary. Its sentinel remembers the failover.
        group.write()
        identity = group.call(primary, SENTINEL, "SENTINEL MYID")
        pods[primary].stop()
        group.start(second, primary)
        assert int(group.until(lambda: group.view(primary))["config-epoch"]) > 0
        group.wait_ready()
        group.check_data()
        assert group.call(primary, SENTINEL, "SENTINEL MYID") == identity
        assert group.call(primary, SERVER, "CONFIG GET maxmemory") == [["maxmemory", str(1 << 30)]]
        group.until(lambda: "\nredis_up 1" in group.metrics(primary, passwords["metrics-password"]))


@pytest.mark.slow
def test_a_release_with_mutual_tls_survives_a_handover_and_a_crash_of_all_pods(tmp_path):
    files, password = certificates(), "a \"b\" 'c' \\ $d #é\n"
    request = f"""openssl req -x509 -key {files.server_key} -subj /CN=db -CA {files.ca_crt}
        -CAkey {files.ca_key} -addext basicConstraints=CA:FALSE
        -addext subjectAltName=DNS:localhost,DNS:{NAME}.{DOMAIN}"""
    paths = {"tls.key": files.server_key, "ca.crt": files.ca_crt}
    data = {key: Path(path).read_text() for key, path in paths.items()}
    data["tls.crt"] = subprocess.check_output(request.split(), text=True)
    data |= dict.fromkeys(("password", "readonly-password", "metrics-password"), password)
    with api_server(tmp_path) as api:
        secret = {"metadata": {"name": "own"}, "stringData": data}
        api.create("/api/v1/namespaces/shop/secrets", secret)
        own = {"existingSecret": "own"}
        values = {"auth": own, "tls": {**own, "authClients": True}, "antiAffinity": "preferred"}
        release(api, "install", backup={"destination": "s3://b/p", **own}, **values)
        installed = release(api, "upgrade", backup=BACKUP, **values)
        assert api.helm("template", {"metrics": {"serviceMonitor": True}, **values}) == ""
    assert NAME not in installed.secrets
    with Runtime() as runtime:
        group = StatefulSet(runtime, installed, password, client_context("client"))
        group.start(installed, 0, 1, 2)
        primary = group.wait_ready()
        group.write()
        group.pods[primary].stop()
        assert "Handed over" in group.pods[primary].containers["server"].log.read_text()
        group.start(installed, primary)
        successor = group.wait_ready()
        assert successor != primary
        group.check_data()

        # All pods restart with a new password, and the original primary has lost its volumes.
        for pod in group.pods.values():
            pod.kill()
        shutil.rmtree(runtime.volume(group.pods[primary].name))
        group.password = installed.secrets["own"]["password"] = "changed"
        group.start(installed, 0, 1, 2)
        assert group.wait_ready() == successor
        group.check_data()

        # The Service sends the backup pod to a replica.
        runtime.add_name(f"{NAME}.{DOMAIN}", group.addresses[primary])
        host = runtime.add_host("backup", "192.0.2.200")
        backup = Pod(runtime, host, "backup", installed.backup, installed.secrets)
        group.check_backup(backup.containers["backup"], BACKUP["destination"])
