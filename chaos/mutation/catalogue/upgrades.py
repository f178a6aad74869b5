"""Mutations of feature levels during rolling upgrades."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_UPGRADES = {
    "seconds": 12.0,
    "pause": 0.6,
    "http_every": 0,
    "workloads": ("locks", "chaos.workloads.upgrades:Upgrades"),
    "faults": {"upgrade": 6, "kill": 1, "add_member": 1},
}

MUTATIONS = (
    Mutation(
        name="level-not-asked-for",
        area="feature levels",
        breaks="The leader appends commands that some members do not support.",
        changes=(
            Edit(
                "consensus.raft.proposals:Proposals._append_proposals",
                "not self._level_allows(proposal.payload)",
                "False",
            ),
        ),
        base="upgrade",
        focus=_UPGRADES,
    ),
    Mutation(
        name="level-of-a-majority",
        area="feature levels",
        breaks="The feature level rises although one member does not support it.",
        changes=(
            Edit(
                "consensus.raft.raft:Raft._raise_level",
                "common_level([features.known, *(link.level for link in links if link)])",
                "sorted([features.known, *(link.level for link in links if link)])[1]",
            ),
        ),
        within=10,
        base="upgrade",
        focus=_UPGRADES,
    ),
    Mutation(
        name="absent-member-not-asked",
        area="feature levels",
        breaks="The feature level rises while a member is unreachable.",
        changes=(
            Edit(
                "consensus.raft.raft:Raft._raise_level",
                "len(links) < len(core.followers)",
                "not links",
            ),
        ),
        base="upgrade",
        focus=_UPGRADES,
    ),
    Mutation(
        name="level-lost-by-snapshots",
        area="feature levels",
        breaks="Restoring a snapshot resets the feature level.",
        changes=(
            Edit(
                "machine.machine:Machine._load",
                "store.counters.update(head.counters)",
                'store.counters.update({**head.counters, "level": 1})',
            ),
        ),
        base="upgrade",
        focus={
            **_UPGRADES,
            "faults": {"upgrade": 6, "snapshot": 4, "kill": 3, "wipe": 1},
        },
    ),
)
