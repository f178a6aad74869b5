"""Profile overrides that expose particular kinds of bugs.

Each gives short runs with only the relevant faults. With the full fault mix, a mutation that needs
a rare coincidence would take hundreds of seeds.
"""

from typing import Any

_LARGE_QUEUES = {"in_flight": 4_096, "waiting": 16_384, "queue": 20_000, "window": 16_320}
_STALLS = {"isolate_leader": 2, "mute": 2, "pause": 2, "kill": 1}
_MEMBERSHIP = {
    "add_member": 3,
    "remove_member": 3,
    "remove_leader": 2,
    "replace_member": 2,
    "isolate_leader": 3,
    "split": 3,
    "kill_leader": 2,
    "wipe": 1,
}


def _short(faults: dict[str, int], **fields: Any) -> dict[str, Any]:
    return {"seconds": 10.0, "pause": 0.5, "http_every": 0, "faults": faults, **fields}


FOCUS: dict[str, dict[str, Any]] = {
    # Almost no faults, for bugs that show in normal operation.
    "calm": _short({"kill": 1, "snapshot": 1}, pause=2.0),
    # Only the phase in which the faults last.
    "lasting-faults": _short({"snapshot": 1}, seconds=2.0, load=10.0, sizes=_LARGE_QUEUES),
    "stalled-disks": _short({"stalled_disks": 1}, pause=1.5, workloads=("locks", "sessions")),
    # Hardly more than the phase in which nothing is written.
    "idle": _short({"snapshot": 1}, seconds=2.0, load=5.0, lasting_syncs=(0.0,), idle_share=1.0),
    "other-cluster": _short({"node_of_another_cluster": 2, "kill_leader": 1}, seconds=5.0),
    # Processes.
    "kills": _short({"kill": 3, "kill_leader": 4, "kill_all": 1, "pause_leader": 1, "transfer": 1}),
    "stalls": _short(_STALLS, pause=1.0),
    # Slow syncs keep commands in flight while a node shuts down.
    "stops": _short(
        {"stop": 4, "stop_leader": 1, "slow_network": 1},
        load=80.0,
        pause=0.3,
        clients=12,
        sync=(0.02, 0.06),
    ),
    "competing-candidates": _short(
        {"kill_leader": 4, "slow_link": 4, "slow_network": 2, "kill": 2, "drift": 1}, pause=0.3
    ),
    # Leaders are re-elected while they hold unreplicated entries.
    "unreplicated-entries": _short(
        {"slow_link": 4, "mute": 4, "kill_all": 4, "power_cut_of_majority": 2, "split": 1},
        load=150.0,
        pause=0.3,
    ),
    # The network.
    "partitions": _short(
        {
            "isolate_leader": 4,
            "split": 3,
            "deaf": 1,
            "mute": 2,
            "one_way": 1,
            "slow_link": 1,
            "pause_leader": 2,
            "kill_leader": 1,
        },
        load=80.0,
    ),
    "late-messages": _short(
        {"slow_link": 3, "pause_leader": 1, "narrow_link": 1},
        pause=0.7,
        workloads=("locks", "sessions"),
    ),
    "resets": _short({"reset": 4, "storm": 2, "loss_with_reset": 2, "split": 1}),
    "unknown-outcomes": _short(
        {"reset": 3, "slow_link": 2, "kill_leader": 2}, load=150.0, pause=0.2
    ),
    "corrupt-frames": _short({"damaged_segment": 6, "garbage": 2, "reset": 1}, load=80.0),
    "intruders": _short({"intruder": 2, "garbage": 4, "reset": 1, "kill": 1}),
    # Disks.
    "power-cuts": _short(
        {"kill": 1, "power_cut": 2, "power_cut_of_majority": 2, "power_cut_of_all": 3},
        load=100.0,
        sync=(0.005, 0.05),
    ),
    # All disks are equally fast, and files so small that a hanging call soon blocks the journal.
    "hanging-calls": _short(
        {"hanging_call": 1},
        seconds=16.0,
        pause=6.0,
        load=15.0,
        sync=(0.0009, 0.001),
        lasting_syncs=(0.0,),
        sizes={**_LARGE_QUEUES, "segment": 2 << 10, "snapshot": 1 << 10},
    ),
    "failed-syncs": _short(
        {"failed_sync": 4, "power_cut": 2, "power_cut_of_all": 1, "kill": 1, "snapshot": 1},
        load=80.0,
    ),
    "bit-flips": _short(
        {"flip_entry": 4, "flip_journal": 1, "flip_snapshot": 4, "snapshot": 2, "kill": 1},
        load=80.0,
    ),
    "lost-folders": _short({"delete_folder": 1, "hide_folder": 1}, pause=1.0, load=20.0),
    # Members lose acknowledged entries that few others hold.
    "corrupt-tails": _short(
        {"flip_needed_tail": 5, "flip_tail": 1, "kill": 1}, seconds=12.0, pause=0.8, load=60.0
    ),
    "repeated-first-starts": _short({"repeat_first_start": 1}, pause=1.0, load=60.0),
    "full-disks": _short(
        {"full_disk": 1},
        seconds=16.0,
        pause=0.7,
        load=150.0,
        workloads=("locks", "sessions", "rings", "transactions"),
    ),
    "wipes": _short(
        {"wipe": 4, "isolate_leader": 3, "split": 2, "kill_leader": 2, "mute": 1}, load=80.0
    ),
    # Snapshots.
    "snapshots": _short(
        {"snapshot": 4, "kill": 2, "power_cut": 2, "wipe": 2, "kill_for_long": 1}, load=80.0
    ),
    "snapshots-in-chunks": _short(
        {"wipe": 2, "snapshot": 3},
        pause=1.0,
        load=60.0,
        sizes={**_LARGE_QUEUES, "chunk": 512, "snapshot": 3 << 10, "keep": 6},
    ),
    "slow-snapshots": _short(
        {"slow_snapshot": 1},
        pause=2.5,
        workloads=("simple",),
        load=200.0,
        lasting_syncs=(0.0,),
        sizes={**_LARGE_QUEUES, "segment": 2 << 10, "snapshot": 256, "keep": 1},
    ),
    "snapshots-after-partitions": _short(
        {"isolate_leader": 3, "split": 3, "pause": 2},
        seconds=15.0,
        pause=0.8,
        load=120.0,
        sizes={**_LARGE_QUEUES, "snapshot": 1 << 10, "keep": 3},
    ),
    # Membership and upgrades.
    "membership": _short(_MEMBERSHIP, seconds=15.0),
    "membership-and-snapshots": _short(
        {**_MEMBERSHIP, "snapshot": 6, "kill_for_long": 3}, seconds=15.0
    ),
    # Frequent elections, and more membership changes than a leader may accept.
    "concurrent-changes": _short(
        {
            "changes_at_once": 3,
            "changes_at_first": 4,
            "add_member": 4,
            "snapshot": 3,
            "slow_network": 1,
            "isolate_leader": 1,
        },
        seconds=15.0,
    ),
    "upgrades": _short(
        {"upgrade": 6, "kill": 1, "add_member": 1},
        seconds=12.0,
        pause=0.6,
        workloads=("locks", "chaos.workloads.upgrades:Upgrades"),
    ),
    # Limits.
    "low-budget": _short({"low_budget": 6, "snapshot": 1, "kill": 1}, load=80.0),
    "small-queues": _short(
        {"isolate_leader": 2, "kill": 1},
        pause=1.0,
        load=80.0,
        sizes={"in_flight": 2, "waiting": 2, "queue": 2, "window": 64},
    ),
    "small-window": _short(
        {"isolate_leader": 2, "kill": 1}, pause=1.0, load=80.0, sizes={**_LARGE_QUEUES, "window": 8}
    ),
    "large-queues": _short(_STALLS, pause=1.0, sizes=_LARGE_QUEUES),
    "short-retention": _short(_STALLS, pause=1.0, sizes={**_LARGE_QUEUES, "retention": 1_000}),
}
"""Name → fields of `Profile`."""
