"""TLS between members: a peer needs a valid certificate that names it."""

import logging
import ssl
from pathlib import Path

import pytest

from raftcoord.consensus.transport import dialing
from raftcoord.server.operations.certificates.loading import TlsContexts, load_contexts
from tests.certificates import WRONG, CertificateFolder, authority
from tests.consensus.harness.peers_world import RawConnection, World, on_each_loop, rogue


@on_each_loop
async def test_members_speak_tls(world: World, tmp_path: Path):
    office = CertificateFolder(tmp_path)
    n1, n2 = [
        await world.peer(name, tls=load_contexts(office.files(name))) for name in ("n1", "n2")
    ]
    n1.add_peers(n2)
    n2.add_peers(n1)
    await world.until(lambda: "n2" in n1.net.connected and "n1" in n2.net.connected)
    long = {"data": bytes(range(256)) * 8_000}
    assert n1.send("n2", {"a": 1}, long, {"a": 2})
    assert n2.send("n1", long)
    await world.until(lambda: len(n2.received("n1")) == 3 and len(n1.received("n2")) == 1)
    assert n2.received("n1") == [{"a": 1}, long, {"a": 2}]
    assert n1.received("n2") == [long]


@on_each_loop
async def test_no_plain_text_is_sent(world: World, tmp_path: Path):
    said: list[bytes] = []

    async def listen(reader, writer) -> None:  # type: ignore[no-untyped-def]
        said.append(await reader.read(4096))

    async with rogue(world, listen) as address:
        name = "first-node"  # long enough never to occur in the handshake's random bytes
        peer = await world.peer(name, tls=load_contexts(CertificateFolder(tmp_path).files(name)))
        peer.net.add_peer("n2", address)
        await world.until(lambda: bool(said))
    assert said[0][:2] == b"\x16\x03"  # a TLS handshake (RFC 8446 §5.1)
    assert name.encode() not in said[0]


@on_each_loop
async def test_a_member_with_anothers_certificate_is_refused(
    world: World, tmp_path: Path, caplog: pytest.LogCaptureFixture
):
    """The peer knows the secret and has a valid certificate, but for n3."""
    office = CertificateFolder(tmp_path)
    n1 = await world.peer("n1", tls=load_contexts(office.files("n1")))
    thief = await world.peer("n2", tls=load_contexts(office.files("n3")))
    thief.add_peers(n1)
    await world.until(lambda: "name" in n1.refused())
    n1.add_peers(thief)
    await world.until(lambda: n1.refused()["name"] > 2 and "n2, dialed" in caplog.text)
    assert n1.events == []
    said = "it claims to be n2, with a certificate for localhost, n3"
    assert f"an incoming peer was refused: {said}" in caplog.text
    assert f"n2, dialed at {thief.address}, was refused: {said}" in caplog.text


class Renewed:
    """TLS contexts that the test can replace."""

    def __init__(self, made: TlsContexts) -> None:
        self.now = made

    @property
    def client_context(self) -> ssl.SSLContext:
        return self.now.client_context

    @property
    def server_context(self) -> ssl.SSLContext:
        return self.now.server_context


@on_each_loop
async def test_a_new_certificate_is_for_new_connections(world: World, tmp_path: Path):
    office = CertificateFolder(tmp_path)
    renewed = Renewed(load_contexts(office.files("n1", by=authority())))
    n1 = await world.peer("n1", tls=renewed)
    n2 = await world.peer("n2", tls=load_contexts(office.files("n2")))
    n2.add_peers(n1)
    await world.until(lambda: "tls" in n2.refused())
    renewed.now = load_contexts(office.files("n1"))
    await world.until(lambda: "n1" in n2.net.connected)
    renewed.now = load_contexts(office.files("n1", by=authority()))
    assert n2.send("n1", {"still": "there"})
    await world.until(lambda: n1.received("n2") == [{"still": "there"}])


@pytest.mark.parametrize("kind", WRONG)
@on_each_loop
async def test_a_certificate_that_is_wrong_is_refused_with_the_reason(
    world: World, tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str
):
    caplog.set_level(logging.WARNING)
    office = CertificateFolder(tmp_path)
    n1 = await world.peer("n1", tls=load_contexts(office.files("n1")))
    n2 = await world.peer("n2", tls=load_contexts(office.wrong(kind, "n2")))
    n2.add_peers(n1)
    await world.until(lambda: "tls" in n1.refused() and "tls" in n2.refused())
    assert f"an incoming peer was refused: its certificate {WRONG[kind]}" in caplog.text
    called = f"n1, dialed at {n1.address}, was refused"
    assert f"{called}: it rejected this node's certificate" in caplog.text
    n1.add_peers(n2)
    await world.until(lambda: "n2, dialed" in caplog.text)
    assert f"n2, dialed at {n2.address}, was refused: its certificate {WRONG[kind]}" in caplog.text
    assert n1.events == n2.events == []


@pytest.mark.parametrize(
    ("has_tls", "at_acceptor", "at_dialer"),
    [
        ("dialer", "it uses TLS", "perhaps it uses no TLS"),
        ("acceptor", "it does not use TLS", "perhaps it uses TLS"),
    ],
)
@on_each_loop
async def test_both_sides_log_that_only_one_uses_tls(
    world: World,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    has_tls: str,
    at_acceptor: str,
    at_dialer: str,
):
    monkeypatch.setattr(dialing, "MAX_BACKOFF", dialing.MIN_BACKOFF)
    tls = {has_tls: load_contexts(CertificateFolder(tmp_path).files("n1"))}
    acceptor = await world.peer("n1", tls=tls.get("acceptor"))
    dialer = await world.peer("n2", tls=tls.get("dialer"))
    dialer.add_peers(acceptor)
    await world.until(lambda: "keeps closing handshakes" in caplog.text)
    assert f"an incoming peer was refused: {at_acceptor}" in caplog.text
    assert f"without a response: {at_dialer}" in caplog.text
    assert acceptor.refused().keys() == {"tls"}
    assert acceptor.events == dialer.events == []


@on_each_loop
async def test_a_stalled_tls_handshake_is_limited_and_times_out(world: World, tmp_path: Path):
    tls = load_contexts(CertificateFolder(tmp_path).files("n1"))
    peer = await world.peer("n1", tls=tls, handshake_timeout=0.1, handshakes=1)
    silent = await RawConnection.call(peer)
    await world.until(lambda: bool(peer.net._handshaking))
    one_more = await RawConnection.call(peer)
    assert await one_more.closed() == await silent.closed() == b""
    assert peer.refused() == {"full": 1, "timeout": 1}
