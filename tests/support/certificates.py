"""Certificates for tests, made with the openssl command when they are first needed."""

from __future__ import annotations

import atexit
import functools
import shutil
import ssl
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

HAS_OPENSSL = shutil.which("openssl") is not None
PASSWORD = "a test's"


@dataclass(frozen=True, slots=True)
class Certificates:
    """The paths of the test certificates and their keys.

    `ca` has signed `server`, `second`, `client` and `rsa`. `other` is an unrelated CA.
    """

    directory: Path

    def __getattr__(self, name: str) -> str:
        """Return a file's path: `server_crt` is server.crt, `server_key` is server.key, etc."""
        return str(self.directory / name.replace("_", "."))


@functools.cache
def certificates() -> Certificates:
    """Return this process's certificates, generating them on the first call."""
    directory = Path(tempfile.mkdtemp(prefix="certificates-test-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)

    def openssl(*words: str) -> None:
        subprocess.run(["openssl", *words], cwd=directory, check=True, capture_output=True)

    new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-noenc")
    # From Python 3.13 on, clients such as redis-py require keyUsage and basicConstraints.
    for name in ("ca", "other"):
        openssl(
            *("req", "-x509", *new_key, "-keyout", f"{name}.key", "-out", f"{name}.crt"),
            *("-days", "2", "-subj", f"/CN={name}", "-addext", "keyUsage=keyCertSign"),
        )
    leaf = ("-addext", "basicConstraints=CA:FALSE")
    names = "subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1"
    for name in ("server", "second", "client"):
        openssl(
            *("req", "-x509", *new_key, "-keyout", f"{name}.key", "-out", f"{name}.crt"),
            *("-days", "2", "-subj", f"/CN={name}", "-addext", names, *leaf),
            *("-CA", "ca.crt", "-CAkey", "ca.key"),
        )
    # An RSA certificate for the ciphers that need one. Its key has a password.
    openssl(
        *("req", "-x509", "-newkey", "rsa:2048", "-keyout", "rsa.key", "-out", "rsa.crt"),
        *("-days", "2", "-subj", "/CN=rsa", "-addext", names, "-CA", "ca.crt", "-CAkey", "ca.key"),
        *("-passout", f"pass:{PASSWORD}", *leaf),
    )
    return Certificates(directory)


def issue(path: Path, name: str, days: int, issuer: Path | None = None) -> Path:
    """Write a certificate that is valid from now. All of these have the server's key."""
    key = certificates().server_key
    words = f"openssl req -x509 -key {key} -subj /CN={name} -days {days} -out {path}"
    signer = f" -CA {issuer} -CAkey {key}" if issuer else ""
    subprocess.run(f"{words}{signer}".split(), check=True, capture_output=True)
    return path


def mount_secret(folder: Path, name: str) -> None:
    """Install the test certificate `name` and its key in `folder`, as tls.crt and tls.key.

    Both files change at once through a symlink swap, as when Kubernetes updates a mounted secret.
    """
    version = Path(tempfile.mkdtemp(dir=folder))
    for suffix in ("crt", "key"):
        shutil.copy(certificates().directory / f"{name}.{suffix}", version / f"tls.{suffix}")
        if not (link := folder / f"tls.{suffix}").is_symlink():
            link.symlink_to(f"..data/{link.name}")
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(folder / "..data")


def server_options() -> list[str]:
    """Return the TLS options of a server that does not require client certificates."""
    files = certificates()
    return [
        *("--tls-cert-file", files.server_crt, "--tls-key-file", files.server_key),
        *("--tls-ca-cert-file", files.ca_crt, "--tls-auth-clients", "no"),
    ]


def client_context(name: str = "") -> ssl.SSLContext:
    """Return a TLS context that trusts the test CA, with the client certificate `name` if given."""
    files = certificates()
    context = ssl.create_default_context(cafile=files.ca_crt)
    if name:
        directory = files.directory
        context.load_cert_chain(directory / f"{name}.crt", directory / f"{name}.key")
    return context
