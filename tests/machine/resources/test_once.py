"""Run-once slots, checked against a reference model."""

from hypothesis import given, settings
from hypothesis import strategies as st

from raftcoord.commands import ClaimSlot, Envelope, SlotClaimed, encode
from raftcoord.errors import SlotTaken
from raftcoord.machine import Machine

CLAIMS = st.tuples(
    st.sampled_from([0, 0, 1, 400, 1_000]),
    st.sampled_from(["a", "b", "a b"]),
    st.sampled_from(["1", "2"]),
    st.sampled_from(["w1", "w2", "w3"]),
    st.sampled_from(["", "eve"]),
    st.sampled_from([1, 500, 3_000]),
)


@settings(max_examples=150, deadline=None)
@given(claims=st.lists(CLAIMS, max_size=60))
def test_a_slot_has_one_claimant_until_its_retention_is_over(
    claims: list[tuple[int, str, str, str, str, int]],
) -> None:
    machine, time = Machine(), 0
    model: dict[tuple[str, str], tuple[str, str, int]] = {}
    for number, (passed, name, slot, owner, identity, retention) in enumerate(claims, start=1):
        time += passed
        command = ClaimSlot(name, slot, owner, retention)
        payload = encode(Envelope("n1", 1, number, number, identity, command))
        applied = machine.apply(number, 1, time, payload)
        reply, existing = applied.reply, model.get((name, slot))
        emitted = any(event.kind == "once.claimed" for event in applied.events)
        if existing is None or existing[2] <= time:
            model[name, slot] = (identity, owner, time + retention)
            assert emitted
            assert reply == SlotClaimed(name, slot, owner, retention)
        elif existing[:2] == (identity, owner):
            assert not emitted
            assert isinstance(reply, SlotClaimed)
        else:
            assert not emitted
            assert isinstance(reply, SlotTaken)
            assert reply.fields["owner"] == existing[1]
        if number % 7 == 0:
            machine.restore(list(machine.pack()))
        for wanted in ("a", "b", "a b"):
            alive = sorted(key[1] for key, it in model.items() if key[0] == wanted and it[2] > time)
            assert [view.slot for view in machine.once.page(wanted)] == alive
