"""What only a leader does for the machine.

Consensus appends an empty entry when something of the machine is due and nothing else carries the
time there, and one that raises the feature level when all members know a higher one; what is in
these entries is said here. None has a request id: to execute it twice does nothing. What a leader
does outside the cluster, telling participants what was decided, is in `callbacks`.
"""

from raftcoord.commands import (
    LEVELS,
    AdvanceClock,
    Batch,
    Envelope,
    KeepAlive,
    Levels,
    RaiseLevel,
    decode,
    encode,
    level_of,
)
from raftcoord.consensus.rules.levels import Features
from raftcoord.errors import CannotApply


def advance_payload(term: int) -> bytes:
    """The command that only lets time pass; of no effect in an entry of another term."""
    return encode(Envelope("", 0, 0, 0, "", AdvanceClock(term)))


def features(levels: Levels) -> Features:
    """What consensus is told of the feature levels that this build knows."""
    return Features(
        known=levels.highest,
        needed=level_of,
        raising=lambda level: encode(Envelope("", 0, 0, 0, "", RaiseLevel(level))),
    )


def merge_keepalives(payloads: list[bytes], levels: Levels = LEVELS) -> bytes | None:
    """One command that keeps alive whom these do; None where one is something else, which a newer
    node may gather. It has no request id: who does not hear of it asks again, and a session is
    extended from then."""
    ids: list[int | str] = []
    version = 1
    for payload in payloads:
        try:
            envelope = decode(payload, levels)
        except CannotApply:
            return None
        command, version = envelope.command, max(version, envelope.v)
        if not isinstance(command, KeepAlive):
            return None
        ids += command.ids
    return encode(Envelope("", 0, 0, 0, "", KeepAlive(tuple(ids)), version), levels)


def request_of(payload: bytes, levels: Levels = LEVELS) -> str:
    """Return what logs call the request behind an entry, or the first of several; empty if it is
    nobody's."""
    try:
        envelope = decode(payload, levels)
    except CannotApply:
        return ""  # a newer build's
    command = envelope.command
    seq = command.parts[0].seq if isinstance(command, Batch) else envelope.seq
    return f"{envelope.gateway}-{envelope.boot}-{seq}" if seq else ""
