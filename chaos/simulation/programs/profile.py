"""The profile `client`, in which each seed draws a few programs and a few kinds of faults."""

from __future__ import annotations

from random import Random

from chaos.simulation.profiles import CLIENT, PROFILES, Profile, replace

_SAGA = ("saga", "saga-starter", "saga-worker")
_GROUPS: tuple[tuple[str, ...], ...] = (
    ("lock",),
    ("lock", "lock"),
    ("locks",),
    ("locks", "lock"),
    ("semaphore",),
    ("election",),
    ("election",),
    ("member",),
    ("ephemeral",),
    ("counter", "mirror"),
    ("counter", "key-watch"),
    ("lock", "watch"),
    ("transaction",),
    _SAGA,
)
"""Programs that need each other. A client runs a few groups at once."""
PARTITION_SHARE = 0.15
"""Share of the seeds in which workers with partitions replace one group."""
SAGA_SHARE = 0.08
"""Share of the seeds without a saga in which one replaces another group."""
CLOSER_SHARE = 0.15
"""Share of the seeds in which each host also closes further clients beside their blocks."""
_OF_CLIENTS = (
    *("silence_client", "refuse_client", "slow_client", "pause_client", "long_outage"),
    "force_release_unread",
)
_OF_CLUSTER = (
    *("fail_node", "fail_node", "force_release", "kill_leader", "stop_leader", "pause_leader"),
    *("rolling_restart", "power_cut_of_all", "isolate_leader", "split", "deaf", "mute"),
    *("slow_link", "loss", "storm", "stalled_disks", "snapshot_for_entries", "stale_standbys"),
)


def client_profile(seed: int) -> Profile:
    """Return the profile of a seed."""
    rng = Random(f"{seed}/programs")
    groups = rng.sample(_GROUPS, rng.randint(2, 4))
    if Random(f"{seed}/workers").random() < PARTITION_SHARE:
        groups[-1] = ("partition-worker",)
    if Random(f"{seed}/saga").random() < SAGA_SHARE and _SAGA not in groups:
        groups[0] = _SAGA
    if Random(f"{seed}/closer").random() < CLOSER_SHARE:
        groups.append(("closer",))
    if rng.random() < 0.4:  # a majority always works, so the clients must lose nothing
        faults, pause = ["fail_node", *rng.choice(([], ["stale_standbys"]))], 2.0
    else:
        faults = rng.sample(_OF_CLIENTS, rng.randint(1, 2))
        faults += rng.sample(_OF_CLUSTER, rng.randint(0, 2))
        pause = rng.choice((2.0, 4.0, 8.0))
    return replace(
        PROFILES[CLIENT],
        members=rng.choice((3, 3, 3, 3, 5)),
        clients=rng.randint(2, 3),
        programs=tuple(kind for group in groups for kind in group),
        faults=dict.fromkeys(faults, 1),
        pause=pause,
    )
