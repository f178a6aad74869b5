"""Mutations of key handoff in rings."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

HANDOFF = {"workloads": ("handoff",)}

MUTATIONS = (
    Mutation(
        "former-owner-not-waited-for",
        "handoff",
        "A key is settled for its new owner at once, while the former one still serves it.",
        (
            Edit(
                "machine.rings.handoff:_with_owner",
                "former, lost = before, version",
                "former, lost = NO_OWNER, 0",
            ),
        ),
        focus=HANDOFF,
    ),
    Mutation(
        "any-acknowledgement-counts",
        "handoff",
        "Acknowledging a version also releases the keys that the member lost in later ones.",
        (
            Edit(
                "machine.rings.handoff:Handoff.acknowledge",
                "replace(known, released=version)",
                "replace(known, released=known.lost)",
            ),
            Edit(
                "machine.rings.handoff:Handoff.acknowledge",
                "not known.waited_for or version <= known.released",
                "not known.waited_for",
            ),
        ),
        focus=HANDOFF,
    ),
    Mutation(
        "ownership-without-a-new-token",
        "handoff",
        "A key's new owner gets the previous owner's token.",
        (
            Edit(
                "machine.rings.handoff:_with_owner",
                "return Partition(part.last, owner, version, former, lost)",
                "return Partition(part.last, owner, part.since, former, lost)",
            ),
        ),
        focus=HANDOFF,
    ),
)
