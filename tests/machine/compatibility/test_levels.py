"""Command versions by feature level, and the handling of unknown levels."""

from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

import pytest
from msgspec import Struct

from raftcoord.commands import (
    LEVELS,
    AcquireLock,
    AnyCommand,
    AnyReply,
    Change,
    Envelope,
    Levels,
    OpenSession,
    RaiseLevel,
    ReleaseLock,
    decode,
    encode,
    level_of,
    refusals,
    versions,
)
from raftcoord.consensus.rules.levels import COMPARED
from raftcoord.errors import NodeTooOld
from raftcoord.machine import Machine
from tests.machine.helpers import packed

TODAY = Levels({})
LATER = Levels(
    {},
    {"session.open": Change(2, ("meta",)), "lock.release": Change(2)},
    {"session.open": Change(3)},
)
PLAIN, MANY = OpenSession(5_000), OpenSession(5_000, {"host": "a"})
RELEASE, ACQUIRE = ReleaseLock("a", "w", 1), AcquireLock("a", "w", ttl=5_000)


def entry(command: object, version: int = 1, levels: Levels = LATER) -> bytes:
    return encode(Envelope("n1", 1, 0, 0, "", command, version), levels)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("command", "versions"),
    [(ACQUIRE, [1, 1, 1]), (PLAIN, [1, 2, 3]), (MANY, [2, 2, 3]), (RELEASE, [1, 2, 2])],
    ids=["unchanged", "new field unused", "new field used", "changed"],
)
def test_a_command_is_sent_as_the_level_allows(command: object, versions: list[int]) -> None:
    assert [LATER.version(command, level) for level in (1, 2, 3)] == versions  # type: ignore[arg-type]


def test_an_entry_begins_with_the_level_it_needs() -> None:
    assert [level_of(entry(PLAIN, version)) for version in (1, 2, 3)] == [1, 2, 3]
    assert level_of(entry(RaiseLevel(3))) == 3
    assert level_of(b"") == 0


def test_a_default_is_not_written() -> None:
    """This lets an older build that lacks the field read the command."""
    assert b"meta" not in entry(PLAIN)
    assert decode(entry(PLAIN), TODAY).command == PLAIN


def structs(shape: Any, outer: tuple[Any, ...] = ()) -> Iterator[type[Struct]]:
    """Yield all structs within a type, outermost first. A struct may contain itself."""
    if isinstance(shape, type) and issubclass(shape, Struct) and shape not in outer:
        yield shape
        hints = get_type_hints(shape)
        for name in shape.__struct_fields__:
            yield from structs(hints[name], (*outer, shape))
    for part in get_args(shape):
        yield from structs(part, outer)


def test_no_default_is_written_anywhere_in_a_command_or_a_reply() -> None:
    """Otherwise a field that a later build adds would reach builds that lack it."""
    found = set(structs(AnyCommand)) | set(structs(AnyReply))
    assert len(found) > 30
    assert {s for s in found if not (s.__struct_config__.omit_defaults or is_array(s))} == set()


def is_array(struct: type[Struct]) -> bool:
    """Return whether the struct is encoded by position, which freezes its fields on release."""
    return struct.__struct_config__.array_like


def test_older_build_stops_at_an_unknown_level() -> None:
    machine = Machine(TODAY)
    machine.apply(1, 1, 0, entry(PLAIN))
    before = packed(machine)
    for payload in (entry(MANY, 2), entry(RaiseLevel(2)), b"\xff of a form not thought of yet"):
        with pytest.raises(NodeTooOld, match=r"knows up to level 1: upgrade this node$") as caught:
            machine.apply(2, 1, 9_000, payload)
        assert caught.value.fields == {"level": level_of(payload), "known": 1}
    assert (machine.applied, packed(machine)) == (1, before)


def test_the_level_rises_and_never_falls_and_is_in_the_snapshot() -> None:
    machine = Machine(LATER)
    seen = [machine.level]
    for index, level in enumerate((2, 1, 3, 2), 1):
        machine.apply(index, 1, 0, entry(RaiseLevel(level)))
        seen.append(machine.level)
    assert seen == [1, 2, 2, 3, 3]
    copy = Machine(LATER)
    copy.restore(machine.pack())
    assert copy.level == 3
    untouched = Machine(TODAY)
    with pytest.raises(NodeTooOld, match="the snapshot has feature level 3"):
        untouched.restore(machine.pack())
    assert packed(untouched) == packed(Machine(TODAY))


def send(machine: Machine, index: int, command: Any, seq: int = 0) -> Any:
    """Apply a command from gateway n1, with a request id unless `seq` is 0."""
    envelope = Envelope("n1", 1, seq, 1, "", command)
    return machine.apply(index, 1, 1_000, encode(envelope)).reply


@pytest.fixture
def reword(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that replaces all error messages."""

    def other() -> None:
        for key in refusals.SENTENCES:
            monkeypatch.setitem(refusals.SENTENCES, key, f"reworded {key}")

    return other


def test_sentences_are_not_in_the_state_from_level_2_on(reword: Any) -> None:
    wrong = ReleaseLock("a", "w", 7)
    digests = []
    for _ in range(2):
        machine = Machine()
        send(machine, 1, wrong, 1)
        send(machine, 2, RaiseLevel(2))
        send(machine, 3, wrong, 2)
        digests.append((machine.digest(), packed(machine)))
        again = [send(machine, 4 + seq, wrong, seq) for seq in (1, 2)]
        reword()
    assert digests[0] == digests[1], "two builds that word it differently agree"
    old, new = again
    assert old.detail == "w does not hold lock a with token 7; acquire it anew", "as it was stored"
    assert new.detail == "reworded not-holder"
    assert new.fields == {"name": "a", "token": 7, "owner": "w"}


def test_the_digest_starts_anew_at_level_2() -> None:
    """At level 1, builds may have stored different messages."""
    digests = set()
    for name in "ab":
        machine = Machine()
        send(machine, 1, ReleaseLock(name, "w", 7), 1)
        digests.add(machine.digest())
        send(machine, 2, RaiseLevel(2))
        digests.add(machine.digest())
    assert len(digests) == 3
    assert COMPARED == versions.COMPARED == 2


def test_the_levels_of_this_build_are_in_order() -> None:
    """Versions of a command grow by one with each level that changes it, from 1 or 2 on."""
    last: dict[str, int] = {}
    for changes in LEVELS.steps:
        for tag, change in changes.items():
            assert change.version == last.get(tag, change.version - 1) + 1
            assert change.version >= 1
            last[tag] = change.version
