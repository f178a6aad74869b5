"""Mutations of membership changes."""

from typing import Any

from chaos.mutation.focus import MEMBERS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

CHANGES: dict[str, Any] = {
    **MEMBERS,
    "faults": {
        "changes_at_once": 3,
        "changes_at_first": 4,
        "add_member": 4,
        "snapshot": 3,
        "slow_network": 1,
        "isolate_leader": 1,
    },
}
"""Frequent elections, and more membership changes than a leader may accept."""

MUTATIONS = (
    Mutation(
        "change-before-an-entry-of-its-own",
        "membership",
        "A leader changes membership before committing an entry of its own term.",
        (
            Edit(
                "consensus.raft.raft:Raft.change_configuration",
                "first_committed\n        and self.proposals.writable\n        and",
                "True and",
            ),
        ),
        base="five",
        focus=CHANGES,
    ),
    Mutation(
        "changes-pile-up",
        "membership",
        "A leader changes membership while another change is in progress.",
        (
            Edit(
                "consensus.raft.raft:Raft.change_configuration",
                "and core.history.index <= core.commit",
                "",
            ),
        ),
        base="five",
        focus=CHANGES,
    ),
    Mutation(
        "two-changes-in-one",
        "membership",
        "One membership change can remove two voters.",
        (
            Edit(
                "consensus.rules.membership:is_single_change",
                "len(old.voters ^ new.voters) <= 1",
                "len(old.voters ^ new.voters) <= 2",
            ),
        ),
        base="five",
        focus=CHANGES,
    ),
    Mutation(
        "snapshot-of-members-to-be",
        "membership",
        "A snapshot stores the log's latest configuration, even if it is uncommitted.",
        (
            Edit(
                "consensus.raft.snapshotter:Snapshotter.take_snapshot",
                "core.history.at(core.applied)",
                "core.history.current",
            ),
        ),
        base="five",
        focus=CHANGES,
    ),
)
