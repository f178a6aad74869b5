"""Encoding of errors and commands, and the table of error slugs."""

import copy
import re
from typing import Any, get_args

import msgspec
import pytest

import raftcoord
from raftcoord import commands, errors
from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    AnyReply,
    Batch,
    Command,
    Envelope,
    Granted,
    KeptAlive,
    OpenSession,
    Refused,
    Reply,
    access,
    bounds,
    decode,
    decode_reply,
    encode,
    encode_reply,
)
from raftcoord.errors import ERRORS, LockHeld, Malformed, RaftcoordError
from raftcoord.machine import Machine

CLASSES = list(ERRORS.values())


def every_error() -> set[type[RaftcoordError]]:
    found: set[type[RaftcoordError]] = set()
    todo = [RaftcoordError]
    while todo:
        for below in todo.pop().__subclasses__():
            found.add(below)
            todo.append(below)
    return found


def test_the_table_has_every_error_once() -> None:
    with_slug = {
        cls for cls in every_error() if "slug" in cls.__dict__ and cls.__module__ == errors.__name__
    }
    assert with_slug == set(CLASSES)
    assert all(ERRORS[cls.slug] is cls for cls in CLASSES)


@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: cls.slug)
def test_error_tree_in_the_docstring_is_accurate(cls: type[RaftcoordError]) -> None:
    assert errors.__doc__ is not None
    line = next(line for line in errors.__doc__.splitlines() if f" {cls.__name__} " in line)
    words = line.split()
    assert cls.slug in words
    assert str(cls.status if "exit" not in words else cls.exit_code) in words
    assert cls.blame in ("caller", "state", "cluster", "unknown")
    assert cls.__doc__


@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: cls.slug)
def test_error_round_trip(cls: type[RaftcoordError]) -> None:
    error = cls("what happened", field="x", limit=3, holders=[{"owner": None}])
    for back in (RaftcoordError.from_wire(error.to_wire()), copy.deepcopy(error)):
        assert type(back) is cls
        assert back == error
        assert str(back) == "what happened"
        assert back.fields == error.fields
    stored = encode_reply(error)
    assert b"happened" not in stored
    back = decode_reply(stored)
    assert type(back) is cls
    assert back.fields == error.fields
    assert back.detail


def test_an_error_of_a_newer_node_is_not_lost() -> None:
    back = RaftcoordError.from_wire({"slug": "new", "detail": "later", "fields": {"a": 1}})
    assert type(back) is RaftcoordError
    assert back.fields == {"a": 1, "slug": "new"}


def test_errors_compare_by_slug_and_fields() -> None:
    assert LockHeld("x", name="a") == LockHeld("x", name="a")
    assert LockHeld("x", name="a") != LockHeld("x", name="b")
    assert LockHeld("x") != Malformed("x")


def test_envelope_round_trip() -> None:
    command = AcquireLock("ü/1", "w", 3, 1_000, 5_000, {"é": [1, None, 2.5, {"x": True}]})
    envelope = Envelope("n1", 7, 8, 6, "alice", command)
    assert decode(encode(envelope)) == envelope


def test_reply_round_trip() -> None:
    for reply in (Granted("a", 1, "w", None, 5), KeptAlive((1, None))):
        assert decode_reply(encode_reply(reply)) == reply


def test_tags_are_unique_and_name_a_resource() -> None:
    tags = [command.__struct_config__.tag for command in get_args(AnyCommand)]
    assert len(set(tags)) == len(tags)
    assert [tag for tag in tags if not re.fullmatch(r"[a-z]+(\.[a-z_-]+)?", str(tag))] == []
    replies = [reply.__struct_config__.tag for reply in get_args(AnyReply)]
    assert len(set(replies)) == len(replies)
    assert Refused in get_args(AnyReply)


@pytest.mark.parametrize(
    "meta",
    [{"x": 2**64}, {"x": -(2**63) - 1}, {"x": "\ud800"}, {"\udfff": 1}],
    ids=["large", "small", "half a pair", "half a pair as a name"],
)
def test_unencodable_meta_is_malformed(meta: dict[str, Any]) -> None:
    with pytest.raises(Malformed):
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(5_000, meta)))
    assert bounds.meta_problem(meta) is not None


def test_undecodable_command_is_rejected_on_encoding() -> None:
    wrong: Any = 5.5
    with pytest.raises(Malformed):
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(wrong)))
    with pytest.raises(Malformed):
        encode(Envelope("n1", 1, 1, 1, "", AcquireLock("a", "w", ttl=True)))


def nested(depth: int) -> dict[str, Any]:
    value: Any = 1
    for _ in range(depth - 1):
        value = [value]
    return {"x": value}


def test_meta_is_bounded() -> None:
    assert bounds.meta_problem({}) is None
    assert bounds.meta_problem(nested(16)) is None
    assert "deeper" in (bounds.meta_problem(nested(17)) or "")
    # The encoder overflows the stack at a depth that depends on the interpreter. The first value
    # is only too deep; the second is also too large, so either problem may be reported.
    assert "deeper" in (bounds.meta_problem(nested(4_000)) or "")
    assert bounds.meta_problem(nested(50_000)) in (
        "is nested deeper than 16",
        "has 50003 bytes as MessagePack, at most 4096 are allowed",
    )
    assert bounds.meta_problem({"x": "y" * 4_000}) is None
    assert "4096" in (bounds.meta_problem({"x": "y" * 4_200}) or "")


@pytest.mark.parametrize("name", ["a", "ü" * 128, "a/b c", "...", "\u2028"])
def test_valid_names(name: str) -> None:
    assert bounds.name_problem(name) is None


@pytest.mark.parametrize(
    "name", ["", "ü" * 129, ".", "..", "a\n", "\x00", "\x7f", "\x85", "\ud800"]
)
def test_invalid_names(name: str) -> None:
    assert bounds.name_problem(name) is not None


def test_commands_refuse_unknown_fields() -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"type": "session.open", "ttl": 1, "more": 1}, OpenSession)


def test_the_package_names_its_contents() -> None:
    assert raftcoord.__doc__
    for name in raftcoord.__all__:
        assert hasattr(raftcoord, name)


def subclasses(base: type) -> set[type]:
    """Return the direct subclasses, except those that tests define."""
    return {kind for kind in base.__subclasses__() if kind.__module__.startswith("raftcoord.")}


def test_every_command_and_reply_is_decodable_and_exported() -> None:
    assert {*get_args(AnyCommand), Batch} == subclasses(Command)
    assert Batch not in get_args(AnyCommand)
    assert set(get_args(AnyReply)) == subclasses(Reply)
    for kind in get_args(AnyCommand | AnyReply):
        assert getattr(commands, kind.__name__) is kind
        assert not kind.__subclasses__(), "only direct subclasses are decoded"


def handled_commands() -> set[type]:
    """Return the commands that the state machine can apply."""
    return set(Machine()._handlers)


def test_every_command_has_a_handler() -> None:
    assert handled_commands() == set(get_args(AnyCommand))


def test_every_command_declares_its_permissions() -> None:
    """Only access commands rely on the default, which requires a full admin."""
    for kind in get_args(AnyCommand):
        assert kind.internal or "needs" in vars(kind) or kind.__module__ == access.__name__, kind


def test_key_digests_inspect_a_command_type_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    command = commands.AcquireLock("a", "me", ttl=1_000)
    first = commands.keyed("key", command)
    monkeypatch.delattr(msgspec.structs, "fields")  # a quarter of a keyed request's cost
    assert commands.keyed("key", command) == first
