"""Plain commands skip the trial decoding, so every body they accept must be storable."""

import json
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from raftcoord.commands import Batch, Part, decode, encode_batch, encode_part
from raftcoord.errors import RaftcoordError
from raftcoord.server.api import fields
from raftcoord.server.routes import locks

CHANGES = list(locks.OPERATIONS.values())
ANY = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(1 << 70), 1 << 70),
    st.floats(),
    st.text(max_size=300),
    st.sampled_from(["w", "é", "\ud800", "\0", ".", "..", 1, 30, 30.5, 86_400, 0.001, 1e-9]),
)
BODIES = st.dictionaries(st.sampled_from(["owner", "ttl", "token", "session", "wait", "x"]), ANY)
PLAIN = st.one_of(
    st.fixed_dictionaries({"owner": ANY}, optional={"ttl": ANY, "session": ANY, "wait": ANY}),
    st.fixed_dictionaries({"owner": ANY, "token": ANY}, optional={"ttl": ANY, "session": ANY}),
)


def ordinary(change: locks.Operation, name: str, data: bytes, *, msgpack: bool) -> Any:
    """Return the command that the ordinary path builds from a body, or None if it is rejected."""
    try:
        return change.command(name, change.body.decode(data, msgpack=msgpack))
    except RaftcoordError:
        return None


@given(
    st.sampled_from(CHANGES),
    st.text(max_size=300),
    st.one_of(PLAIN, PLAIN, BODIES),
    st.booleans(),
)
def test_a_plain_command_can_be_stored_and_is_the_ordinary_one(
    change: locks.Operation, name: str, body: dict[str, Any], msgpack: bool
) -> None:
    try:
        fields.name("name", name)
        name.encode()
    except (RaftcoordError, UnicodeEncodeError):
        return  # rejected before the body is read
    try:
        data = msgspec.msgpack.encode(body) if msgpack else json.dumps(body).encode()
    except (OverflowError, UnicodeEncodeError):
        return  # not representable in MessagePack
    command = change.plain(name, data, msgpack)
    if command is None:
        return
    assert command == ordinary(change, name, data, msgpack=msgpack)
    part = Part(1, command)
    stored = decode(encode_batch("n1", 1, 2, 1, [part])).command
    assert isinstance(stored, Batch)
    assert stored.parts == (part,)
    assert encode_batch("n1", 1, 2, 1, [encode_part(part)]) == encode_batch("n1", 1, 2, 1, [part])


def test_usual_bodies_are_plain() -> None:
    for change, body in (
        (locks.ACQUIRE, {"owner": "w", "ttl": 30}),
        (locks.ACQUIRE, {"ttl": 0.5, "owner": "host:17/thread 4"}),
        (locks.ACQUIRE, {"owner": "w", "session": 7, "wait": 60}),
        (locks.RELEASE, {"owner": "w", "token": 1, "session": 7}),
        (locks.RELEASE, {"owner": "w", "token": 1 << 40}),
        (locks.REFRESH, {"owner": "w", "token": 1}),
        (locks.REFRESH, {"owner": "w", "token": 1, "ttl": 30}),
    ):
        assert change.plain("a", msgspec.json.encode(body), False) is not None
        assert change.plain("a", msgspec.msgpack.encode(body), True) is not None
