"""Cost of permission checks and access listings."""

from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcoord.commands import AcquireLocks, AdvanceClock, Envelope, Need, encode
from raftcoord.commands.access import (
    OPERATOR,
    VERBS,
    BeginAccess,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.machine import Machine
from raftcoord.machine.access import revocation
from raftcoord.machine.access.access import Role, index_rules
from raftcoord.shared.kinds import Kind

HOUR = 3_600_000


class Counted(dict[str, Any]):
    """Dict that counts full scans."""

    passes = 0

    def items(self) -> Any:
        self.passes += 1
        return super().items()


def test_listing_identities_scans_credentials_once() -> None:
    """There can be 80,000 credentials, and a page has a thousand identities."""
    machine = Machine()
    commands: list[Any] = [BeginAccess("root", "c", b"d")]
    for name in ("a", "b", "c"):
        commands += [PutIdentity(name, ()), PutCredential(name, f"{name}1", b"d")]
    for index, command in enumerate(commands, 1):
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, OPERATOR, command)))
    machine.access.credentials.rows = Counted(machine.access.credentials.rows)
    found = machine.access.page_of_identities("", None, 1_000)
    assert {view.name: view.credentials for view in found} == {
        "a": ("a1",),
        "b": ("b1",),
        "c": ("c1",),
        "root": ("c",),
    }
    assert machine.access.credentials.rows.passes == 1


def test_revocation_scan_is_spread_over_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There can be a million waiters, and every node scans them."""
    monkeypatch.setattr(revocation, "MAX_WAITERS", 16)
    machine, names = Machine(), tuple(f"x/{number}" for number in range(8))

    def do(command: Any, identity: str) -> int:
        """Apply a command and return the number of permission checks."""
        index, before = machine.applied + 1, len(checks)
        envelope = Envelope("n", 1, index, 1, identity, command)
        machine.apply(index, 1, 10 * index, encode(envelope))
        return len(checks) - before

    checks: list[Any] = []
    do(BeginAccess("root", "c", b"d"), OPERATOR)
    do(PutRole("worker", (Rule("write", "locks", "x/"),)), "root")
    do(PutIdentity("ann", ("worker",)), "root")
    do(AcquireLocks(names, "first", ttl=HOUR), "ann")
    for number in range(20):
        do(AcquireLocks(names, f"w{number}", ttl=HOUR, wait=HOUR), "ann")
    places = len(machine.locks.queues.waiters)
    assert places == 160
    allows = machine.access.allows
    monkeypatch.setattr(
        machine.access, "allows", lambda *need: checks.append(need) or allows(*need)
    )
    assert do(PutIdentity("ann", ()), "root") < places / 4
    for _ in range(100):
        do(AdvanceClock(1), "")
    assert not machine.locks.queues.waiters.rows
    assert machine.next_deadline() > machine.clock + 1_000, "the scan has ended"


WORDS = st.text("ab/", max_size=4)
KINDS = st.sampled_from(get_args(Kind))
RULES = st.builds(Rule, st.sampled_from(VERBS), KINDS, WORDS)


@given(st.lists(RULES, max_size=6), st.builds(Need, st.sampled_from(VERBS), KINDS, WORDS))
def test_rule_index_matches_the_rules(rules: list[Rule], need: Need) -> None:
    allowed = any(
        rule.kind in ("*", need.kind)
        and VERBS.index(rule.verb) >= VERBS.index(need.verb)
        and need.name.startswith(rule.prefix)
        for rule in rules
    )
    assert index_rules(Role(tuple(rules))).covers(need) is allowed


def test_rule_index_finds_one_of_many_prefixes() -> None:
    """An identity can have 16,384 rules, and an entry can check 64 names."""
    reach = index_rules(
        Role(tuple(Rule("write", "locks", f"customer-{n:03}/") for n in range(256)))
    )
    assert reach.covers(Need("write", "locks", "customer-255/a"))
    assert not reach.covers(Need("write", "locks", "customer-256/a"))
