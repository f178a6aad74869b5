"""Authentication with a client certificate instead of a credential."""

import asyncio
import http.client
import json
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftcoord.client import Client
from raftcoord.errors import Forbidden, Malformed, Unauthenticated
from raftcoord.machine.machine import Machine
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.connections.listener import Listener
from raftcoord.server.handling.auth import Auth
from raftcoord.server.handling.client_certificates import identity_in
from raftcoord.server.operations.certificates.loading import Certificates
from tests.server.handling.access_helpers import SECRET
from tests.server.harness import TIMEOUT, Harness, in_loop, opened

pytest.importorskip("cryptography")

from tests.cli.helpers import init


class Secure:
    """A server with TLS and access control. `folder` holds all certificates."""

    def __init__(self, server: Harness, folder: Path) -> None:
        self.server = server
        self.folder = folder
        self.root = ""

    def context(self, name: str | None, folder: Path | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.folder / "ca.pem")
        if name is not None:
            shown = (folder or self.folder) / name
            context.load_cert_chain(f"{shown}.pem", f"{shown}.key")
        return context

    async def request(
        self, name: str | None, method: str, path: str, body: Any = None, credential: str = ""
    ) -> tuple[int, Any]:
        """Send a request with the named certificate; return the status and body."""

        def send() -> tuple[int, Any]:
            connection = http.client.HTTPSConnection(
                "127.0.0.1", self.server.port, context=self.context(name), timeout=TIMEOUT
            )
            headers = {"Authorization": f"Bearer {credential}"} if credential else {}
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, headers)
            response = connection.getresponse()
            value = json.loads(response.read())
            connection.close()
            return response.status, value

        return await asyncio.to_thread(send)

    async def put_identity(self, name: str, *rules: dict[str, str]) -> None:
        """Create or update an identity with these rules."""
        for path, body in (
            (f"/v1/roles/{name}", {"rules": rules}),
            (f"/v1/identities/{name}", {"roles": [name]}),
        ):
            assert (await self.request(None, "PUT", path, body, self.root))[0] == 200


@asynccontextmanager
async def secured(folder: Path) -> AsyncIterator[Secure]:
    made = init(folder, "--node", "n1", "--client", "ann", "--client", "eve")
    assert made.exit_code == 0, made.output
    ca = str(folder / "ca.pem")
    files = TlsConfig(str(folder / "n1.pem"), str(folder / "n1.key"), ca, ca)
    server = Harness()
    object.__setattr__(server.context, "auth", Auth(SECRET, "scripts"))
    manager = opened(server)
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    server.port = listener.getsockname()[1]
    acceptor = Listener(listener, manager, Certificates(files, "n1").http_context)
    try:
        secure = Secure(server, folder)
        _, begun = await secure.request(None, "POST", "/v1/access:begin", {"identity": "root"})
        secure.root = begun["credential"]
        yield secure
    finally:
        acceptor.close()
        await manager.shutdown(0.1)
        server.gateway.abort()


RULE = {"verb": "write", "kind": "locks", "prefix": "a"}
HOLD = {"owner": "me", "ttl": 30}


@in_loop
async def test_a_certificate_authenticates_its_identity(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("ann", RULE)
        assert (await secure.request("ann", "POST", "/v1/locks/a/acquire", HOLD))[0] == 200
        status, problem = await secure.request("ann", "POST", "/v1/locks/b/acquire", HOLD)
        assert (status, problem["identity"]) == (403, "ann")
        assert (await secure.request("ann", "GET", "/lock?key=a2&expire=9&value=v"))[0] == 200
        # Revoking the identity's permissions also affects clients that use its certificate.
        await secure.put_identity("ann")
        assert (await secure.request("ann", "POST", "/v1/locks/a3/acquire", HOLD))[0] == 403


@in_loop
async def test_the_error_names_an_unknown_identity(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        status, problem = await secure.request("eve", "GET", "/v1/locks")
        assert status == 401
        assert "identity eve" in problem["detail"]
        assert (await secure.request(None, "GET", "/v1/locks"))[0] == 401


@in_loop
async def test_a_node_certificate_has_no_identity(tmp_path: Path) -> None:
    """This holds even if an identity has the node's name and one authority signs everything."""
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("n1", {"verb": "admin", "kind": "*"})
        status, problem = await secure.request("n1", "GET", "/v1/locks")
        assert (status, problem["reason"]) == (401, "missing")
        assert "is a host certificate" in problem["detail"]


@in_loop
async def test_a_credential_overrides_a_certificate(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("ann", RULE)
        assert (await secure.request("ann", "GET", "/v1/roles", None, secure.root))[0] == 200
        assert (await secure.request("ann", "GET", "/v1/locks/a", None, "wrong"))[0] == 401


@in_loop
async def test_a_certificate_of_another_authority_is_rejected(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("ann", RULE)
        assert init(tmp_path / "other", "--client", "ann").exit_code == 0
        context = secure.context("ann", tmp_path / "other")

        def send() -> int:
            caller = http.client.HTTPSConnection(
                "127.0.0.1", secure.server.port, context=context, timeout=TIMEOUT
            )
            caller.request("GET", "/v1/locks/a")
            return caller.getresponse().status

        with pytest.raises(OSError, match=r"(?i)unknown.ca|reset|eof|closed|broken"):
            await asyncio.to_thread(send)


@in_loop
async def test_the_client_presents_its_certificate(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("ann", RULE)
        url = f"https://127.0.0.1:{secure.server.port}"
        ca, cert, key = (secure.folder / name for name in ("ca.pem", "ann.pem", "ann.key"))

        def work(name: str) -> str:
            with Client(url, ca=ca, cert=cert, key=key, retry_timeout=5) as client:
                return client.lock(name, ttl=5).acquire().owner

        assert await asyncio.to_thread(work, "a")
        with pytest.raises(Forbidden, match=r"ann .*'write locks b'"):
            await asyncio.to_thread(work, "b")
        cert, key = (secure.folder / name for name in ("eve.pem", "eve.key"))
        with pytest.raises(Unauthenticated, match="must name an existing identity"):
            await asyncio.to_thread(work, "a")


@in_loop
async def test_a_client_reloads_a_renewed_certificate(tmp_path: Path) -> None:
    """A certificate can expire while its client is running."""
    async with secured(tmp_path / "tls") as secure:
        own = [tmp_path / "own.pem", tmp_path / "own.key"]

        def put(name: str, kinds: tuple[str, ...] = ("pem", "key")) -> None:
            for kind in kinds:
                shutil.copyfile(secure.folder / f"{name}.{kind}", tmp_path / f"own.{kind}")

        def identity(client: Client) -> Any:
            for connection in list(secure.server.http_server.connections):
                asyncio.run_coroutine_threadsafe(_cut(connection), loop).result(TIMEOUT)
            return client._core.request("GET", "/v1/access").value["identity"]

        def work() -> None:
            put("ann")
            url = f"https://127.0.0.1:{secure.server.port}"
            with Client(url, ca=secure.folder / "ca.pem", cert=own[0], key=own[1]) as client:
                assert identity(client) == "ann"
                put("eve", ("pem",))
                assert identity(client) == "ann", "its key is not there yet"
                put("eve")
                assert identity(client) == "eve"

        loop = asyncio.get_running_loop()
        await secure.put_identity("ann", RULE)
        await secure.put_identity("eve", RULE)
        await asyncio.to_thread(work)


async def _cut(connection: Any) -> None:
    if connection.transport is not None:
        connection.transport.abort()


@in_loop
async def test_a_node_that_just_started_accepts_certificates(tmp_path: Path) -> None:
    """The node does not know yet that access control is enabled, or which identities exist."""
    async with secured(tmp_path / "tls") as secure:
        await secure.put_identity("ann", RULE)
        machine, propose = secure.server.machine, secure.server.node.propose
        state = b"".join(machine.pack())
        machine.restore(Machine().pack())

        def catching_up(*proposal: Any, **how: Any) -> None:
            secure.server.node.propose = propose  # type: ignore[method-assign]
            machine.restore([state])
            propose(*proposal, **how)

        secure.server.node.propose = catching_up  # type: ignore[method-assign]
        assert (await secure.request("ann", "POST", "/v1/locks/a/acquire", HOLD))[0] == 200


def test_the_client_reports_invalid_certificate_options(tmp_path: Path) -> None:
    assert init(tmp_path, "--client", "ann").exit_code == 0
    cert = tmp_path / "ann.pem"
    with pytest.raises(Malformed, match=r"cert .*http://a:8080.* not encrypted"):
        Client("a", cert=cert)
    with pytest.raises(Malformed, match=r"ann.pem .*PEM certificate"):
        Client("https://a", cert=cert)
    with pytest.raises(Malformed, match=r"none.pem .*No such file"):
        Client("https://a", cert=tmp_path / "none.pem")
    with pytest.raises(Malformed, match="key is given without cert"):
        Client("https://a", key=tmp_path / "ann.key")


NEVER, LONG_AGO = "Jan  1 00:00:00 2999 GMT", "Jan  1 00:00:00 1999 GMT"


def shown(*others: tuple[str, str], names: tuple[str, ...] = ("ann",), end: str = NEVER) -> Any:
    subject = tuple((("commonName", name),) for name in names)
    return {"subject": subject, "subjectAltName": others, "notAfter": end}


@pytest.mark.parametrize(
    ("certificate", "identity"),
    [
        (shown(), "ann"),
        (shown(("email", "ann@example")), "ann"),
        (shown(("URI", "raftcoord:a%2Fb")), "a/b"),
        (shown(("URI", "raftcoord:bob"), ("DNS", "host")), "bob"),
        (shown(("DNS", "ann")), None),
        (shown(("IP Address", "10.0.0.1")), None),
        (shown(("URI", "raftcoord:bob"), ("URI", "raftcoord:ann")), None),
        (shown(names=("ann", "bob")), None),
        (shown(names=()), None),
        (shown(("URI", "raftcoord:")), None),
    ],
)
def test_the_identity_in_a_certificate(certificate: Any, identity: str | None) -> None:
    assert identity_in(certificate) == identity


def test_an_expired_certificate_is_rejected() -> None:
    with pytest.raises(Unauthenticated, match="the certificate of ann has expired"):
        identity_in(shown(end=LONG_AGO))
