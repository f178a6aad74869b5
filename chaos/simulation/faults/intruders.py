"""Intruders that speak the peer protocol but do not know the cluster secret."""

from __future__ import annotations

import asyncio
import hmac
from random import Random
from typing import Any

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.garbage import HOST, connect
from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import REGULAR
from raftcoord.consensus.transport.frames import FrameWriter
from raftcoord.consensus.transport.handshake import Hello, Identity

FAULTS = FaultRegistry()

_TERMS_AHEAD = (0, 1, 1_000_000)
"""Number of terms by which an intruder claims to be ahead."""
_CHALLENGE = 24
"""Size in bytes of the acceptor's challenge."""


class Intruder(asyncio.Protocol):
    """A connection that impersonates a member and sends an invalid proof.

    Args:
        hello: the hello that the real member would send.
        then: frames to send after the proof.
    """

    def __init__(self, rng: Random, hello: bytes, then: bytes) -> None:
        self._rng = rng
        self._hello = hello
        self._then = then
        self._received = b""
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        transport.write(self._hello)

    def data_received(self, data: bytes) -> None:
        waits = len(self._received) < _CHALLENGE
        self._received += data
        if self._transport is None or not waits or len(self._received) < _CHALLENGE:
            return
        transcript = self._hello + self._received[:_CHALLENGE]
        self._transport.write(self._proof(transcript))
        asyncio.get_running_loop().call_later(self._rng.choice((0.0, 0.01)), self._follow_up)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None

    def _follow_up(self) -> None:
        if self._transport is not None:
            self._transport.write(self._then)

    def _proof(self, transcript: bytes) -> bytes:
        """Return random bytes, zeros, or either role's proof under a guessed secret."""
        guess = self._rng.choice((b"", b"secret", b"known to all"))
        return self._rng.choice(
            (
                self._rng.randbytes(32),
                bytes(32),
                hmac.digest(guess, b"dialer" + transcript, "sha256"),
                hmac.digest(guess, b"acceptor" + transcript, "sha256"),
            )
        )


@FAULTS.register(2)
def intruder(ctx: FaultContext) -> bool:
    """Impersonate a member and send messages that would change the leader or the log."""
    world, rng = ctx.world, ctx.rng
    name, target = ctx.two()
    known, node = world.hosts[name].node, world.hosts[target].node
    if node is None:
        return False
    port = world.hosts[target].peer_port
    incarnation, boot = (0, 1) if known is None else (known.incarnation, known.core.log.boot)
    level = node.core.settings.supported_level  # a lower one would be refused for its release
    me = Identity(node.settings.cluster, name, incarnation, boot + rng.randrange(2), level)
    term = node.core.term + rng.choice(_TERMS_AHEAD)
    calls, seconds = rng.choice((1, 3, 10)), rng.uniform(0.5, 3.0)
    with world.loop.host(HOST):
        for _ in range(calls):
            hello = Hello.of(me, target, rng.randbytes(16)).pack()
            caller = Intruder(Random(rng.random()), hello, _frames(rng, term, node.core))
            world.loop.create_task(connect(caller, port))
    ctx.note(f"{target}, {calls} times as {name}, of term {term}, for {seconds:.2f} s")
    ctx.until(seconds, world.loop.kill, HOST)
    return True


def _frames(rng: Random, term: int, core: Any) -> bytes:
    """Return one frame of messages that a member in this term could send."""
    last, commit = core.last(), core.commit
    entry = (term, REGULAR + bytes(8) + rng.randbytes(20))
    kinds: list[msg.Message] = [
        msg.VoteRequest(term=term, last_term=term, last_index=last.index + 1),
        msg.PreVoteRequest(
            term=term, next_term=term + 1, last_term=term, last_index=last.index + 1
        ),
        msg.Vote(term=term),
        msg.PreVote(term=term, next_term=term + 1, granted=True),
        msg.Append(
            term=term,
            round=1,
            commit=last.index + 1,
            prev_index=last.index,
            prev_term=last.term,
            entries=[entry],
        ),
        msg.Heartbeat(term=term, round=1, time=1 << 40),
        msg.Committed(term=term, commit=last.index),
        msg.AppendAnswer(
            term=term,
            round=1 << 40,
            ok=True,
            index=last.index,
            counts=True,
            full=False,
            digest=(commit, 0),
            carried=True,
        ),
        msg.TimeoutNow(term=term),
        msg.Diverged(term=term, index=commit),
    ]
    writer = FrameWriter()
    for message in rng.sample(kinds, rng.randint(1, len(kinds))):
        writer.add(message)
    return writer.take()
