"""A private kube-apiserver and etcd on loopback. Without controllers or nodes, no pod runs."""

import base64
import contextlib
import http.client
import json
import secrets
import subprocess

import pytest

from scripts import oracles
from tests.support.certificates import HAS_OPENSSL, certificates, client_context
from tests.support.launcher import LAUNCHER
from tests.support.patience import until
from tests.support.servers import ROOT, free_port

CHART = ROOT / "deploy/helm/shardis"
PATIENCE_SECONDS = 180
LONG_AGO = "2020-01-01T00:00:00Z"


def program(name):
    return str(oracles.find(name) or pytest.skip(oracles.advice(name)))


class Kubernetes(contextlib.ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.port, self.token = folder, free_port(), secrets.token_hex()

    def start(self):
        if not HAS_OPENSSL:
            pytest.skip("certificates need openssl")
        self._helm, files = program("helm"), certificates()
        clients, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        url = f"https://127.0.0.1:{self.port}"
        cluster = {"server": url, "certificate-authority": files.ca_crt}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        (self.folder / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        self._run(
            "etcd",
            f"""--listen-client-urls={clients} --advertise-client-urls={clients}
            --listen-peer-urls={peers} --initial-advertise-peer-urls={peers}
            --initial-cluster=default={peers} --unsafe-no-fsync""",
        )
        self._run(
            "kubernetes",
            f"""--etcd-servers={clients} --bind-address=127.0.0.1 --secure-port={self.port}
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=.
            --tls-cert-file={files.server_crt} --tls-private-key-file={files.server_key}
            --token-auth-file=tokens --anonymous-auth=false --service-account-issuer={url}
            --service-account-key-file={files.second_crt}
            --service-account-signing-key-file={files.second_key}
            --service-cluster-ip-range=192.0.2.0/25 --watch-cache=false
            --enable-priority-and-fairness=false""",
        )
        until(lambda: self._request("GET", "/readyz")[0] == 200, PATIENCE_SECONDS)

    def _run(self, name, options):
        command = ["env", "-i", "GOGC=400", program(name), *options.split()]
        process = LAUNCHER.start(command, self.folder, self.folder / f"{name}.log")
        self.callback(process.wait)
        self.callback(process.kill)

    def _request(self, method, path, body=None):
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=PATIENCE_SECONDS, context=client_context()
        )
        with contextlib.closing(connection):
            headers = {"Authorization": f"Bearer {self.token}"}
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()

    def create(self, path, body):
        status, reply = self._request("POST", path, body)
        assert status == 201, reply

    def set_ready(self, name, is_ready):
        """Report a pod's readiness, as its kubelet would."""
        pod = self.objects("pods")[name]
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": LONG_AGO}
        pod["status"] |= {"phase": "Running", "conditions": [ready]}
        status, reply = self._request("PUT", f"/api/v1/namespaces/shop/pods/{name}/status", pod)
        assert status == 200, reply

    def objects(self, kind, api="api/v1"):
        status, reply = self._request("GET", f"/{api}/namespaces/shop/{kind}")
        assert status == 200, reply
        return {item["metadata"]["name"]: item for item in json.loads(reply)["items"]}

    def secrets(self):
        return {
            name: {key: base64.b64decode(value).decode() for key, value in item["data"].items()}
            for name, item in self.objects("secrets").items()
        }

    def helm(self, verb, values, *flags):
        """Run Helm on the chart with these values, and return its errors and warnings.

        Helm inherits no environment variable that could point to a real cluster.
        """
        options = ["--kubeconfig", self.folder / "kubeconfig", "--namespace=shop", "--values=-"]
        done = subprocess.run(
            [self._helm, verb, "db", CHART, *options, *flags],
            env={"HOME": str(self.folder), "GOGC": "400"},
            input=json.dumps(values),
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )
        assert done.returncode == 0 or done.stderr
        return done.stderr
