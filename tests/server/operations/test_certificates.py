"""Validation of a node's certificate at startup, and reloading without a restart."""

import asyncio
import http.client
import json
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.errors import ConfigInvalid
from raftcoord.local.data.layout import free_port
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.connections.admission import SPARE, Admission
from raftcoord.server.connections.listener import Listener
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.flow.standbys import Standbys
from raftcoord.server.operations.certificates.loading import Certificates
from tests.certificates import WRONG, CertificateFolder
from tests.cluster.own_nodes import NodeProcess
from tests.server.process.helpers import PROCESS_TIMEOUT

MESSAGES = {kind: f"n1.pem): the certificate {message}" for kind, message in WRONG.items()}


@pytest.fixture
def office(tmp_path: Path) -> CertificateFolder:
    return CertificateFolder(tmp_path)


@pytest.mark.parametrize("kind", MESSAGES)
def test_an_invalid_certificate_prevents_startup(office: CertificateFolder, kind: str) -> None:
    with pytest.raises(ConfigInvalid, match=MESSAGES[kind].replace(")", r"\)")):
        Certificates(office.wrong(kind), "n1")


def other_key(files: TlsConfig, office: CertificateFolder) -> TlsConfig:
    return TlsConfig(files.cert, office.files("n2").key, files.ca)


def half(files: TlsConfig, _: CertificateFolder) -> TlsConfig:
    os.truncate(files.cert, os.path.getsize(files.cert) // 2)
    return files


def no_authority(files: TlsConfig, _: CertificateFolder) -> TlsConfig:
    Path(files.ca).write_text("nothing")
    return files


def not_there(files: TlsConfig, _: CertificateFolder) -> TlsConfig:
    os.remove(files.key)
    return files


@pytest.mark.parametrize(
    ("change", "field", "message"),
    [
        (other_key, "tls.key_file", "the key does not belong to the certificate in"),
        (half, "tls.cert_file", "are not a PEM certificate"),
        (no_authority, "tls.ca_file", "contains no PEM certificate in UTF-8"),
        (not_there, "tls.key_file", "cannot be read: No such file"),
    ],
)
def test_unusable_files_are_reported(
    office: CertificateFolder,
    change: Callable[[TlsConfig, CertificateFolder], TlsConfig],
    field: str,
    message: str,
) -> None:
    with pytest.raises(ConfigInvalid, match=message) as refused:
        Certificates(change(office.files("n1"), office), "n1")
    assert refused.value.fields["field"] == field


def test_a_certificate_has_to_name_its_node(office: CertificateFolder) -> None:
    with pytest.raises(ConfigInvalid, match="is for localhost, n1, not for n2"):
        Certificates(office.files("n1"), "n2")


CONFIG = """
[node]
id = "n1"
data = "data"
[http]
port = {port}
[peers]
port = {peers}
secret_file = "secret"
[tls]
cert_file = "n1.pem"
key_file = "n1.key"
ca_file = "ca.pem"
[cluster]
name = "one"
[cluster.members.n1]
peer = "127.0.0.1:{peers}"
http = "127.0.0.1:{port}"
"""


class Caller:
    """HTTPS connection to the node, with the certificate that the node presented."""

    def __init__(self, port: int, office: CertificateFolder) -> None:
        context = ssl.create_default_context(cafile=office.ca)
        self.http = http.client.HTTPSConnection(
            "127.0.0.1", port, context=context, timeout=PROCESS_TIMEOUT
        )
        self.http.connect()
        self.certificate = self.http.sock.getpeercert(binary_form=True)  # type: ignore[union-attr]

    def read(self, path: str) -> Any:
        """Return the JSON body at `path`."""
        self.http.request("GET", path)
        return json.load(self.http.getresponse())

    def status(self) -> int:
        """Send a read and return the response status."""
        self.http.request("GET", "/v1/locks/a")
        response = self.http.getresponse()
        response.read()
        return response.status


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[], tuple[NodeProcess, int]]]:
    """Yield a function that starts a single node with TLS and returns it and its port."""
    running: list[NodeProcess] = []

    def make() -> tuple[NodeProcess, int]:
        port = free_port(1)
        (tmp_path / "secret").write_text("0123456789abcdef")
        (tmp_path / "n1.toml").write_text(CONFIG.format(port=port, peers=free_port(1)))
        running.append(NodeProcess(tmp_path, "--config", "n1.toml", "--init"))
        return running[-1], port

    yield make
    for serving in running:
        serving.process.kill()
        serving.process.wait()


def responds(node: NodeProcess, port: int, office: CertificateFolder) -> bool:
    """Return whether the node serves a read over TLS. Fails if it has exited."""
    assert node.process.poll() is None, node.log.read_text()
    try:
        return Caller(port, office).status() == 200
    except OSError:
        return False


class Greeter(asyncio.Protocol):
    """Fake HTTP server with capacity for two connections; sends "hello" after the handshake."""

    def __init__(self) -> None:
        self.admission = Admission(2, "n1", Standbys())

    def __call__(self) -> asyncio.Protocol:
        return self

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.write(b"hello")  # type: ignore[attr-defined]


def test_pending_handshakes_count_against_the_connection_limit(
    office: CertificateFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.connections.listener.HANDSHAKE_TIMEOUT", 600)

    async def scenario() -> None:
        made = Certificates(office.files("n1"), "n1")
        sock = socket.create_server(("127.0.0.1", 0))
        sock.setblocking(False)
        address = sock.getsockname()
        listener = Listener(sock, cast(HttpServer, Greeter()), made.http_context)
        silent = [await asyncio.open_connection(*address) for _ in range(2 + SPARE + 1)]
        assert await silent[0][0].read() == b""
        trusted = ssl.create_default_context(cafile=office.ca)
        reader, writer = await asyncio.open_connection(*address, ssl=trusted)
        assert await reader.readexactly(5) == b"hello"
        for _, other in (*silent, (reader, writer)):
            other.close()
        listener.close()

    asyncio.run(asyncio.wait_for(scenario(), PROCESS_TIMEOUT))


def test_an_expired_certificate_ends_the_start_with_one_sentence(
    office: CertificateFolder, start: Callable[[], tuple[NodeProcess, int]]
) -> None:
    office.wrong("expired")
    code, message = start()[0].ended()
    assert code == 75, "a service manager starts it again, with a new certificate or the right time"
    assert message.count("\n") == 1
    assert "n1.pem): the certificate has expired; it is 20" in message


def test_a_node_waits_until_its_certificate_is_valid(
    office: CertificateFolder, start: Callable[[], tuple[NodeProcess, int]]
) -> None:
    """After a boot with a clock that is behind, nothing would restart the node."""
    office.wrong("early")
    node, port = start()
    wait_for(lambda: "n1 waits: tls.cert_file" in node.log.read_text(), "it says why it waits")
    office.files("n1")
    wait_for(lambda: responds(node, port, office), "the node responds")
    assert node.log.read_text().count("n1 waits") == 1


def test_a_node_that_waits_for_its_certificate_can_be_stopped(
    office: CertificateFolder, start: Callable[[], tuple[NodeProcess, int]]
) -> None:
    office.wrong("early")
    node, _ = start()
    wait_for(lambda: "n1 waits: tls.cert_file" in node.log.read_text(), "it waits")
    node.process.send_signal(signal.SIGTERM)
    assert node.ended()[0] == 0


def test_a_new_certificate_that_is_not_valid_yet_is_tried_again(office: CertificateFolder) -> None:
    certificates = Certificates(office.files("n1", end=8), "n1")
    old = certificates.http_context()
    office.files("n1", begin=2 / 86_400, end=9)
    wait_for(lambda: certificates.poll() or certificates.http_context() is not old, "it is loaded")
    assert certificates.problems() == []


def test_a_certificate_is_reloaded_without_interrupting_requests(
    office: CertificateFolder, start: Callable[[], tuple[NodeProcess, int]]
) -> None:
    files = office.files("n1")
    node, port = start()
    wait_for(lambda: responds(node, port, office), "the node responds")
    old = Caller(port, office)

    def connect() -> Caller:
        """Check that the old connection and a new one both work, and return the new one."""
        assert old.status() == 200
        new = Caller(port, office)
        assert new.status() == 200
        return new

    whole = Path(files.cert).read_bytes()
    Path(files.cert).write_bytes(whole[:200])
    wait_for(lambda: connect() and "stays in use" in node.log.read_text(), "damage is logged")
    assert connect().certificate == old.certificate

    office.files("n1")
    wait_for(lambda: connect().certificate != old.certificate, "the new certificate is shown")
    wait_for(lambda: "get the new certificate" in node.log.read_text(), "it is logged")
    wait_for(
        lambda: "the certificate of n1 expires at 20" in node.log.read_text(), "its end is near"
    )
    (problem,) = connect().read("/v1/cluster")["problems"]
    assert problem.startswith("the certificate of n1 expires at 20")
    assert node.log.read_text().count("are not a PEM certificate") == 1
    node.process.send_signal(signal.SIGTERM)
    assert node.ended()[0] == 0


def test_certificate_problems_are_reported_until_fixed(office: CertificateFolder) -> None:
    files = office.files("n1", end=8)
    certificates = Certificates(files, "n1")
    certificates.poll()
    assert certificates.problems() == []
    half(files, office)
    certificates.poll()
    (problem,) = certificates.problems()
    assert problem.text.startswith("n1: tls.cert_file")
    assert problem.text.endswith("the previous certificate stays in use")
    office.files("n1", end=6)
    certificates.poll()
    (problem,) = certificates.problems()
    assert problem.text.startswith("the certificate of n1 expires at ")
    office.files("n1", end=8)
    certificates.poll()
    assert certificates.problems() == []
