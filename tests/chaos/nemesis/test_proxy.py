"""The link proxy between plain sockets: direction, order, backpressure and resets."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.nemesis.links import Rule
from chaos.nemesis.network.proxy import ProxiedLinks, ProxyConfig
from cluster.harness.waiting import PATIENCE
from raftcoord.consensus.transport.handshake import Hello
from raftcoord.local.data.layout import HOST, free_port

HELLO = Hello("c", "n1", "n2", 1, 1, b"0" * 16).pack()
Link = tuple[ProxiedLinks, socket.socket, socket.socket]


@pytest.fixture
def link(tmp_path: Path) -> Iterator[Link]:
    """Yield the proxy, and the ends of n1 and n2 of a connection through it."""
    port = free_port(2)
    links = ProxiedLinks(ProxyConfig({"n2": (port, port + 1)}, "seed", {}), tmp_path / "log")
    links.start()
    with socket.create_server((HOST, port + 1)) as listener:
        listener.settimeout(PATIENCE)
        with socket.create_connection((HOST, port)) as n1:
            n1.sendall(HELLO)
            with listener.accept()[0] as n2:
                assert receive(n2, len(HELLO)) == HELLO
                yield links, n1, n2
    links.stop()


def receive(end: socket.socket, count: int, timeout: float = PATIENCE) -> bytes:
    end.settimeout(timeout)
    with end.makefile("rb") as stream:
        return stream.read(count)


def test_held_direction_blocks_its_sender_and_delivers_after_the_last_rule(link: Link) -> None:
    links, n1, n2 = link
    for owner in ("first", "second"):
        links.apply_rules(owner, [Rule("n2", "n1", hold=True)])
    links.heal("first")
    n1.sendall(b"open")
    assert receive(n2, 4) == b"open"
    n2.settimeout(0.2)
    with pytest.raises(TimeoutError):
        n2.sendall(bytes(64 << 20))
    n2.close()
    with pytest.raises(TimeoutError):
        receive(n1, 1, timeout=0.1)
    links.heal("second")
    assert len(receive(n1, 64 << 20)) > 1 << 20


def test_jitter_and_loss_keep_the_order(link: Link) -> None:
    links, n1, n2 = link
    links.apply_rules("test", [Rule("n1", "n2", jitter=0.05, loss=0.1)])
    data = bytes(range(251)) * 4_000
    n1.sendall(data)
    assert receive(n2, len(data)) == data


def test_rate_delays_data_until_the_rule_is_removed(link: Link) -> None:
    links, n1, n2 = link
    links.apply_rules("test", [Rule("n1", "n2", rate=0.001)])
    n1.sendall(b"slow")
    with pytest.raises(TimeoutError):
        receive(n2, 1, timeout=0.1)
    links.heal("test")
    assert receive(n2, 4) == b"slow"


@pytest.mark.parametrize("rule", [Rule("n1", "n2", reset=1.0), Rule("n2", "n1", storm=60.0)])
def test_reset_reaches_the_other_end(link: Link, rule: Rule) -> None:
    links, n1, n2 = link
    links.apply_rules("test", [rule])
    if rule.reset:
        n1.sendall(b"x")
    with pytest.raises(ConnectionResetError):
        receive(n2, 1)
