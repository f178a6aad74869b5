"""All mutations, by name."""

from chaos.mutation.catalogue import (
    access,
    answers,
    batches,
    budget,
    damage,
    elections,
    guarded,
    keyed,
    leaders,
    leases,
    library,
    links,
    membership,
    objects,
    owners,
    rare,
    reads,
    replication,
    room,
    sagas,
    storage,
    strangers,
    upgrades,
    watches,
)
from chaos.mutation.mutation import Mutation

_ALL = (
    *elections.MUTATIONS,
    *replication.MUTATIONS,
    *reads.MUTATIONS,
    *storage.MUTATIONS,
    *damage.MUTATIONS,
    *room.MUTATIONS,
    *links.MUTATIONS,
    *strangers.MUTATIONS,
    *membership.MUTATIONS,
    *leaders.MUTATIONS,
    *leases.MUTATIONS,
    *objects.MUTATIONS,
    *owners.MUTATIONS,
    *guarded.MUTATIONS,
    *sagas.MUTATIONS,
    *budget.MUTATIONS,
    *watches.MUTATIONS,
    *keyed.MUTATIONS,
    *answers.MUTATIONS,
    *batches.MUTATIONS,
    *library.MUTATIONS,
    *upgrades.MUTATIONS,
    *access.MUTATIONS,
    *rare.MUTATIONS,
)

MUTATIONS: dict[str, Mutation] = {mutation.name: mutation for mutation in _ALL}
assert len(MUTATIONS) == len(_ALL), "two mutations have one name"
