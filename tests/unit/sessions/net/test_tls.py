"""Tests the server side of TLS connections, over socket pairs. The test acts as the event loop."""

from __future__ import annotations

import contextlib
import socket
import ssl
from random import Random
from unittest.mock import Mock, patch

import pytest

from sessions.acl.certificates import log_in_by_certificate
from sessions.net.tls_acceptor import TlsAcceptor
from sessions.net.tls_stream import TlsStream
from tests.support.certificates import HAS_OPENSSL, certificates, client_context
from tests.support.polling import is_readable
from tests.support.resp_client import bulk, encode
from tests.support.rig import Rig
from tests.support.soak import scaled

pytestmark = pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")
KIB, MIB = 1 << 10, 1 << 20
PING, PONG = encode("PING"), b"+PONG\r\n"


class Link:
    """A TLS server and one client, connected by a socket pair.

    The client's encrypted output stays in `unsent` until the test calls `push`.
    """

    def __init__(self, version):
        self.rig, self.soon = Rig(1), []
        self.loop = Mock(call_soon=self.soon.append)
        self.admission = Mock(settings={"tls-auth-clients-user": "off"}, connections={"tls": 0})
        self.admission.admit.return_value = self.admission.refusal.return_value = None
        self.admission.register.return_value = 1, "there:1", "here:1"
        reactor = self.rig.reactor
        self.acceptor = TlsAcceptor(reactor, self.admission, self.loop, reactor.flush_sessions)
        self.context = self.acceptor.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificates().server_crt, certificates().server_key)
        self.context.maximum_version = version
        self.socket, self.accepted = socket.socketpair()
        self.socket.setblocking(False)
        self.accepted.setblocking(False)
        self.accepted.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * KIB)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = client_context().wrap_bio(self.incoming, self.outgoing, False, "localhost")
        self.unsent, self.received, self.notified = bytearray(), bytearray(), False

    def accept(self):
        self.stream = TlsStream(self.context, self.accepted.fileno())
        with patch("sessions.net.tls_acceptor.TlsStream", return_value=self.stream):
            self.acceptor.take(self.accepted, "peer")

    def connect(self, step=MIB):
        """Do the TLS handshake, with the client sending at most `step` bytes at a time.

        With TLS 1.3, the client's last handshake message remains unsent.
        """
        self.accept()
        for _ in range(10_000):
            with contextlib.suppress(ssl.SSLWantReadError):
                return self.tls.do_handshake()
            self.push(step)
            with contextlib.suppress(BlockingIOError):
                self.incoming.write(self.socket.recv(16 * KIB))
        raise AssertionError("the handshake is stuck")

    def write(self, data):
        while data:
            data = data[self.tls.write(data) :]
        self.unsent += self.outgoing.read()

    def push(self, size=64 * KIB):
        self.unsent += self.outgoing.read()
        if self.unsent:
            with contextlib.suppress(BlockingIOError):
                del self.unsent[: self.socket.send(self.unsent[:size])]
        self.rig.tick()
        while self.soon:
            self.soon.pop(0)()

    def pull(self, size=16 * KIB):
        with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
            self.incoming.write(self.socket.recv(size))
            with contextlib.suppress(ssl.SSLZeroReturnError):
                while data := self.tls.read(16 * KIB):
                    self.received += data
            self.notified = True

    def settle(self):
        while True:
            self.push()
            self.pull()
            if not self.unsent and not is_readable(self.rig.reactor):
                return self.received

    @property
    def sessions(self):
        return [one for one in self.rig.dispatcher.sessions if one is not None]


@pytest.fixture(params=["TLSv1_2", "TLSv1_3"])
def link(request):
    link = Link(ssl.TLSVersion[request.param])
    yield link
    for session in link.sessions:
        session.abort()
    link.socket.close()
    link.accepted.close()


@pytest.mark.parametrize("seed", range(scaled(2, 200)))
def test_any_fragmentation_delivers_the_same_bytes(link, seed):
    rng, expected = Random(seed), bytearray()
    sizes = 1, 5, 100, 16 * KIB - 30, 16 * KIB, 48 * KIB, 64 * KIB - 30, 64 * KIB, 200 * KIB
    link.connect(rng.choice((7, MIB)))
    link.settle()
    for _ in range(150):
        size = rng.choice(sizes) + rng.randrange(30)
        action = rng.choice((None, link.push, link.push, link.pull))
        if action:
            action(size)
        else:
            value = rng.randbytes(size)
            link.write(encode("ECHO", value))
            expected += bulk(value)
        link.stream.check()
    assert link.settle() == expected


def test_commands_that_arrive_with_the_handshake_are_answered(link):
    link.connect()
    for _ in range(3):
        link.write(PING)
    assert link.settle() == PONG * 3


def test_a_handshake_may_follow_a_plaintext_preamble(link):
    with pytest.raises(ssl.SSLWantReadError):
        link.tls.do_handshake()
    link.socket.send(b"preamble" + link.outgoing.read())
    assert link.accepted.recv(8) == b"preamble"
    link.connect()
    link.write(PING)
    assert link.settle() == PONG


def test_a_certificate_chain_may_exceed_the_socket_buffer(link, tmp_path):
    folder, chain = certificates().directory, tmp_path / "chain.crt"
    chain.write_text((folder / "server.crt").read_text() + (folder / "ca.crt").read_text() * 100)
    link.context.load_cert_chain(chain, certificates().server_key)
    link.connect()
    link.write(PING)
    assert link.settle() == PONG


def test_unsent_replies_stay_under_the_output_limits(link):
    link.connect()
    link.settle()
    (session,) = link.sessions
    session.say(bytes(MIB + 1))
    for _ in range(5):
        link.push()
    assert session.output_bytes == MIB + 1
    assert not is_readable(link.rig.reactor)
    assert link.settle() == bytes(MIB + 1)
    assert session.output_bytes == 0


@pytest.mark.parametrize("notifies", [False, True])
def test_a_half_closed_client_gets_its_replies_and_close_notify(link, notifies):
    link.connect()
    link.write(PING)
    if notifies:
        with pytest.raises(ssl.SSLWantReadError):
            link.tls.unwrap()
    else:
        link.push()
        link.socket.shutdown(socket.SHUT_WR)
    assert link.settle() == PONG
    assert link.notified
    assert not link.sessions


def test_a_corrupt_record_closes_the_connection(link):
    link.connect()
    link.write(PING)
    link.unsent[-1] ^= 1
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        link.settle()
    assert (link.received, link.sessions) == (b"", [])


def test_a_refusal_is_encrypted(link):
    link.admission.refusal.return_value = b"-DENIED\r\n"
    link.connect()
    assert link.settle() == b"-DENIED\r\n"
    link.admission.release.assert_called_once()


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_timed_out_handshake_is_released_once(link, is_queued):
    link.accept()
    if is_queued:
        link.socket.send(b"\x16")
        link.rig.tick()
    _, time_out, handshake = link.loop.call_later.call_args.args
    time_out(handshake)
    link.push()
    assert (link.accepted.fileno(), link.acceptor.failed_handshakes) == (-1, 1)
    link.admission.release.assert_called_once()


@pytest.mark.parametrize(
    ("field", "names", "denied"),
    [
        ("CN", ["default", "a"], None),
        ("CN", ["a", "default"], b"a"),
        ("CN", ["default\0a"], b"default\0a"),
        ("URI", ["a", "default"], None),
        ("URI", ["a", "b"], b"b"),
    ],
)
def test_the_first_common_name_or_any_uri_names_the_user(field, names, denied):
    accounts, session = Rig(1).dispatcher.accounts, Mock()
    accounts.denials = Mock()
    certificate = {
        "subject": [[("organizationName", "default")], *([("commonName", n)] for n in names)],
        "subjectAltName": [("DNS", "default"), *(("URI", name) for name in names)],
    }
    log_in_by_certificate(accounts, session, certificate, field)
    assert session.authenticate.called == (denied is None)
    logged = [call.args[3] for call in accounts.denials.note.call_args_list]
    assert logged == ([denied] if denied else [])
