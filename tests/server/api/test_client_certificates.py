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
from raftcoord.server.api.auth import Auth
from raftcoord.server.api.client_certificates import identity_in
from raftcoord.server.config.config import TlsConfig
from raftcoord.server.http.tls_listener import SecureListener
from raftcoord.server.operations.certificates import Certificates
from tests.server.api.test_access import SECRET
from tests.server.harness import PATIENCE, House, in_loop, opened

pytest.importorskip("cryptography")

from tests.cli.test_certs import init


class Secure:
    """A server with TLS and access control. `folder` holds all certificates."""

    def __init__(self, house: House, folder: Path) -> None:
        self.house = house
        self.folder = folder
        self.root = ""

    def context(self, name: str | None, folder: Path | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.folder / "ca.pem")
        if name is not None:
            shown = (folder or self.folder) / name
            context.load_cert_chain(f"{shown}.pem", f"{shown}.key")
        return context

    async def ask(
        self, name: str | None, method: str, path: str, body: Any = None, credential: str = ""
    ) -> tuple[int, Any]:
        """Send a request with the named certificate; return the status and body."""

        def asked() -> tuple[int, Any]:
            connection = http.client.HTTPSConnection(
                "127.0.0.1", self.house.port, context=self.context(name), timeout=PATIENCE
            )
            headers = {"Authorization": f"Bearer {credential}"} if credential else {}
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, headers)
            answer = connection.getresponse()
            value = json.loads(answer.read())
            connection.close()
            return answer.status, value

        return await asyncio.to_thread(asked)

    async def be(self, name: str, *rules: dict[str, str]) -> None:
        """Create or update an identity with these rules."""
        for path, body in (
            (f"/v1/roles/{name}", {"rules": rules}),
            (f"/v1/identities/{name}", {"roles": [name]}),
        ):
            assert (await self.ask(None, "PUT", path, body, self.root))[0] == 200


@asynccontextmanager
async def secured(folder: Path) -> AsyncIterator[Secure]:
    made = init(folder, "--node", "n1", "--client", "ann", "--client", "eve")
    assert made.exit_code == 0, made.output
    ca = str(folder / "ca.pem")
    files = TlsConfig(str(folder / "n1.pem"), str(folder / "n1.key"), ca, ca)
    house = House()
    object.__setattr__(house.front, "auth", Auth(SECRET, "scripts"))
    manager = opened(house)
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    house.port = listener.getsockname()[1]
    server = SecureListener(listener, manager, Certificates(files, "n1").door)
    try:
        secure = Secure(house, folder)
        _, begun = await secure.ask(None, "POST", "/v1/access:begin", {"identity": "root"})
        secure.root = begun["credential"]
        yield secure
    finally:
        server.close()
        await manager.shutdown(0.1)
        house.gateway.abort()


MAY = {"verb": "write", "kind": "locks", "prefix": "a"}
HOLD = {"owner": "me", "ttl": 30}


@in_loop
async def test_a_certificate_is_its_identity(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.be("ann", MAY)
        assert (await secure.ask("ann", "POST", "/v1/locks/a/acquire", HOLD))[0] == 200
        assert secure.house.manager.hot is not None
        assert secure.house.manager.hot.taken == 1, "the short way"
        status, said = await secure.ask("ann", "POST", "/v1/locks/b/acquire", HOLD)
        assert (status, said["identity"]) == (403, "ann")
        assert (await secure.ask("ann", "GET", "/lock?key=a2&expire=9&value=v"))[0] == 200
        # Revoking the identity's permissions also affects clients that use its certificate.
        await secure.be("ann")
        assert (await secure.ask("ann", "POST", "/v1/locks/a3/acquire", HOLD))[0] == 403


@in_loop
async def test_an_identity_that_there_is_not_is_named(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        status, said = await secure.ask("eve", "GET", "/v1/locks")
        assert status == 401
        assert said["detail"] == "the certificate is eve's, and there is no such identity"
        assert (await secure.ask(None, "GET", "/v1/locks"))[0] == 401


@in_loop
async def test_a_member_is_nobody_by_its_certificate(tmp_path: Path) -> None:
    """This holds even if an identity has the node's name and one authority signs everything."""
    async with secured(tmp_path / "tls") as secure:
        await secure.be("n1", {"verb": "admin", "kind": "*"})
        status, said = await secure.ask("n1", "GET", "/v1/locks")
        assert (status, said["reason"]) == (401, "missing")
        assert "is a host's" in said["detail"]


@in_loop
async def test_a_credential_goes_before_a_certificate(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.be("ann", MAY)
        assert (await secure.ask("ann", "GET", "/v1/roles", None, secure.root))[0] == 200
        assert (await secure.ask("ann", "GET", "/v1/locks/a", None, "wrong"))[0] == 401


@in_loop
async def test_a_certificate_of_another_authority_does_not_get_in(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.be("ann", MAY)
        assert init(tmp_path / "other", "--client", "ann").exit_code == 0
        context = secure.context("ann", tmp_path / "other")

        def ask() -> int:
            caller = http.client.HTTPSConnection(
                "127.0.0.1", secure.house.port, context=context, timeout=PATIENCE
            )
            caller.request("GET", "/v1/locks/a")
            return caller.getresponse().status

        with pytest.raises(OSError, match=r"(?i)unknown.ca|reset|eof|closed|broken"):
            await asyncio.to_thread(ask)


@in_loop
async def test_clients_show_one(tmp_path: Path) -> None:
    async with secured(tmp_path / "tls") as secure:
        await secure.be("ann", MAY)
        url = f"https://127.0.0.1:{secure.house.port}"
        ca, cert, key = (secure.folder / name for name in ("ca.pem", "ann.pem", "ann.key"))

        def work(name: str) -> str:
            with Client(url, ca=ca, cert=cert, key=key, patience=5) as client:
                return client.lock(name, ttl=5).acquire().owner

        assert await asyncio.to_thread(work, "a")
        with pytest.raises(
            Forbidden, match="ann may not do this: none of its roles allows 'write locks b'"
        ):
            await asyncio.to_thread(work, "b")
        cert, key = (secure.folder / name for name in ("eve.pem", "eve.key"))
        with pytest.raises(Unauthenticated, match="has to name an identity that there is"):
            await asyncio.to_thread(work, "a")


@in_loop
async def test_a_client_shows_the_one_that_is_there_now(tmp_path: Path) -> None:
    """A certificate can expire while its client is running."""
    async with secured(tmp_path / "tls") as secure:
        own = [tmp_path / "own.pem", tmp_path / "own.key"]

        def put(name: str, kinds: tuple[str, ...] = ("pem", "key")) -> None:
            for kind in kinds:
                shutil.copyfile(secure.folder / f"{name}.{kind}", tmp_path / f"own.{kind}")

        def identity(client: Client) -> Any:
            for connection in list(secure.house.manager.connections):
                asyncio.run_coroutine_threadsafe(_cut(connection), loop).result(PATIENCE)
            return client._core.ask("GET", "/v1/access").value["identity"]

        def work() -> None:
            put("ann")
            url = f"https://127.0.0.1:{secure.house.port}"
            with Client(url, ca=secure.folder / "ca.pem", cert=own[0], key=own[1]) as client:
                assert identity(client) == "ann"
                put("eve", ("pem",))
                assert identity(client) == "ann", "its key is not there yet"
                put("eve")
                assert identity(client) == "eve"

        loop = asyncio.get_running_loop()
        await secure.be("ann", MAY)
        await secure.be("eve", MAY)
        await asyncio.to_thread(work)


async def _cut(connection: Any) -> None:
    if connection.transport is not None:
        connection.transport.abort()


@in_loop
async def test_a_node_that_has_just_started_sends_nobody_away(tmp_path: Path) -> None:
    """The node does not know yet that access control is enabled, or which identities exist."""
    async with secured(tmp_path / "tls") as secure:
        await secure.be("ann", MAY)
        machine, propose = secure.house.machine, secure.house.node.propose
        state = b"".join(machine.pack())
        machine.restore(Machine().pack())

        def catching_up(*proposal: Any, **how: Any) -> None:
            secure.house.node.propose = propose  # type: ignore[method-assign]
            machine.restore([state])
            propose(*proposal, **how)

        secure.house.node.propose = catching_up  # type: ignore[method-assign]
        assert (await secure.ask("ann", "POST", "/v1/locks/a/acquire", HOLD))[0] == 200


def test_clients_say_what_is_wrong_with_theirs(tmp_path: Path) -> None:
    assert init(tmp_path, "--client", "ann").exit_code == 0
    cert = tmp_path / "ann.pem"
    with pytest.raises(Malformed, match="cert is given, and http://a:8080 is not encrypted"):
        Client("a", cert=cert)
    with pytest.raises(Malformed, match=r"ann.pem cannot be used: this is no certificate with its"):
        Client("https://a", cert=cert)
    with pytest.raises(Malformed, match=r"none.pem cannot be used: No such file"):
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
def test_whom_a_certificate_names(certificate: Any, identity: str | None) -> None:
    assert identity_in(certificate) == identity


def test_one_that_has_ended_names_nobody_any_more() -> None:
    with pytest.raises(Unauthenticated, match="the certificate of ann has ended"):
        identity_in(shown(end=LONG_AGO))
