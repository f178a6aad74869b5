"""Profiles: the cluster size, load and fault mix of a simulation."""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import Struct

from chaos.workloads import WORKLOADS

MIXED = "mixed"
"""Name of the profiles that `swarm` draws."""
CLIENT = "client"
"""Name of the profile that runs `programs`. Each seed draws some of them, and its faults."""
SAGAS = "chaos.workloads.sagas:Sagas"
RUNS = "chaos.workloads.runs:Runs"
PARTITIONS = "partitions"
"""Name of the workload for rings with partitions, and of its profile."""
SLOWEST_SYNC = 0.001
ELECTION_TIMEOUT, HEARTBEAT = 0.5, 0.1
"""Seconds of these settings in the named profiles."""
Beginning = Literal["init", "auto", "restore"]
ClientMode = Literal["direct", "http", "stream"]
"""The clients' protocol: direct (bypassing HTTP), HTTP, or the client library's stream."""


class Profile(Struct, frozen=True):
    """Parameters of a simulation.

    Args:
        members: initial cluster size.
        spares: additional hosts that may join.
        seconds: virtual seconds during which faults are injected.
        load: total operations per virtual second.
        clients: number of client hosts; with `crowd`, of its callers.
        pause: mean virtual seconds between faults.
        sync: minimum and maximum duration of a disk job, in virtual seconds.
        election_timeout: the setting `raft.election_timeout`.
        heartbeat: the setting `raft.heartbeat`. Twice the product's default halves the cost of idle
            time without slowing elections.
        faults: fault → weight; if empty, the seed draws a mix from the default weights.
        http_every: one seed in this many uses HTTP or the stream, in turn; 0 means none.
        way: the clients' protocol; if None, the seed decides.
        workloads: workload names; empty means `WORKLOADS`.
        programs: kinds of `programs` that each client runs instead of workloads.
        crowd: run `overload` for `seconds`, instead of workloads and faults.
        outage: run the clients and phases of `outage` during the faults.
        sizes: fixed fields of `Sizes`; the seed draws the others.
        extra_faults: fault → weight, added to the drawn mix.
        old: whether all members start with the previous release's build.
        auth: enable access control. Clients use HTTP or the stream, and send the operator's
            credential by default.
        start: how the cluster begins: with `--init`, with `--auto`, or from a backup.
        lasting_syncs: seconds per sync, of which the seed picks one for the majority in
            `lasting_faults`; 0 leaves its disks as they are.
        idle_share: share of the seeds that end with the phase `idle_period`.
    """

    name: str
    members: int = 3
    spares: int = 0
    seconds: float = 20.0
    load: float = 40.0
    clients: int = 6
    pause: float = 0.6
    sync: tuple[float, float] = (0.0001, SLOWEST_SYNC)
    election_timeout: float = ELECTION_TIMEOUT
    heartbeat: float = HEARTBEAT
    faults: dict[str, int] = {}
    http_every: int = 20
    way: ClientMode | None = None
    workloads: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    crowd: bool = False
    outage: bool = False
    sizes: dict[str, int] = {}
    extra_faults: dict[str, int] = {}
    old: bool = False
    auth: bool = False
    start: Beginning = "init"
    lasting_syncs: tuple[float, ...] = (0.0, 0.0, 0.0, 0.0, 0.02, 0.1, 0.3, 0.8)
    idle_share: float = 0.0

    @property
    def stretch(self) -> float:
        """Factor for the durations that must outlast an election; 1 up to the usual timeout."""
        return max(1.0, self.election_timeout / ELECTION_TIMEOUT)


_FULL_QUEUES = {"in_flight": 4_096, "waiting": 16_384, "queue": 20_000, "window": 16_320}
PROFILES = {
    "three": Profile("three"),
    "five": Profile("five", members=5, spares=1, clients=8),
    "upgrade": Profile(
        "upgrade",
        spares=1,
        workloads=(*WORKLOADS, "chaos.workloads.upgrades:Upgrades", SAGAS, "keys"),
        extra_faults={"upgrade": 40, "downgrade": 6, "move": 6, "move_all": 2},
        old=True,
    ),
    "sagas": Profile("sagas", workloads=(SAGAS,), sizes={"tracked": 200_000, "results": 60}),
    "runs": Profile(
        "runs",
        http_every=3,
        workloads=(RUNS,),
        extra_faults={"low_budget": 8},
        sizes={"results": 60},
    ),
    "budget": Profile(
        "budget",
        workloads=("locks", "sessions", "sharing", "elections", "rings", "simple", "keyed", SAGAS),
        extra_faults={"low_budget": 40},
    ),
    "shares": Profile(
        "shares",
        workloads=(
            "locks",
            "sessions",
            "elections",
            "rings",
            "keyed",
            "chaos.workloads.rights:Rights",
        ),
        extra_faults={"low_budget": 40},
        auth=True,
    ),
    "keys": Profile(
        "keys", load=60.0, http_every=3, workloads=("keys",), extra_faults={"low_budget": 8}
    ),
    PARTITIONS: Profile(PARTITIONS, workloads=(PARTITIONS,), extra_faults={"low_budget": 8}),
    "access": Profile(
        "access",
        workloads=(
            "locks",
            "sessions",
            "transactions",
            "chaos.workloads.rights:Rights",
            "chaos.workloads.teams:Teams",
        ),
        auth=True,
    ),
    CLIENT: Profile(
        CLIENT,
        seconds=45.0,
        clients=3,
        pause=1.0,
        faults={"fail_node": 1},
        way="stream",
        programs=(
            *("lock", "locks", "semaphore", "election", "member", "ephemeral", "counter"),
            *("mirror", "key-watch", "watch", "transaction", "saga", "saga-starter"),
            "saga-worker",
        ),
        # The programs expect no overload, and no transaction that is forgotten during a fault.
        sizes={**_FULL_QUEUES, "retention": 3_600_000},
    ),
    "overload": Profile(
        "overload",
        seconds=5.0,
        clients=2_000,
        way="http",
        crowd=True,
        sizes={**_FULL_QUEUES, "segment": 1 << 20, "snapshot": 1 << 30},
    ),
    "outage": Profile(
        "outage",
        seconds=16.0,
        clients=0,
        pause=1.5,
        faults={"kill_leader": 3, "transfer": 2, "kill": 1, "snapshot_for_entries": 3},
        http_every=1,
        outage=True,
        sizes=_FULL_QUEUES,
    ),
}

replace = msgspec.structs.replace
