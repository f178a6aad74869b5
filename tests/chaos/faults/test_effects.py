"""Every simulated fault has its effect, and the cluster recovers from it."""

from collections.abc import Callable

import pytest

from chaos.simulation.cluster.builds import NEW
from chaos.simulation.faults import FAULTS
from raftcoord.errors import LimitReached
from tests.chaos.faults.harness import Cluster

Effect = Callable[[Cluster], object]


def paused(cluster: Cluster) -> list[str]:
    return [name for name, host in cluster.hosts.items() if host.paused]


def full(cluster: Cluster) -> list[str]:
    return [name for name, host in cluster.hosts.items() if host.disk.capacity is not None]


def delayed(cluster: Cluster) -> bool:
    return cluster.slowest > 0.02


def reconnected(cluster: Cluster) -> bool:
    return cluster.counted("connections").total() > 6  # both ends of three links


def rejoined(cluster: Cluster) -> bool:
    return any(node.incarnation and node.core.is_voter() for node in cluster.nodes())


def rejected_its_data_and_rejoined(cluster: Cluster) -> object:
    return cluster.exited(" at byte ") and rejoined(cluster)


def replaced_a_file(cluster: Cluster) -> bool:
    return any("has replaced" in note for note in cluster.notes)


def got_its_folder_back(cluster: Cluster) -> object:
    has_recovered = any(note.endswith(" again") for note in cluster.notes)
    return has_recovered and cluster.counted("damaged_files")


def failed_on_io_error(cluster: Cluster) -> object:
    return cluster.exited("Input/output error")


def killed_while_starting(cluster: Cluster) -> bool:
    return any(host.life > 2 for host in cluster.hosts.values()) and len(cluster.exits) > 1


def restarted_from_snapshots(cluster: Cluster) -> bool:
    return cluster.restores == 3 and cluster.recovered_entries == 0


def moved(cluster: Cluster) -> int:
    """Return the number of members with their new address in all three logs."""
    logs = [node.core.history.current.members for node in cluster.nodes()]
    return sum(
        [log[name].peer for log in logs] == [host.addresses[0]] * 3
        for name, host in cluster.hosts.items()
        if host.moves
    )


def upgraded(cluster: Cluster) -> bool:
    world = cluster.world
    return any(member.runs is NEW for member in world.members.values())


TEMPORARY: dict[str, Effect] = {
    "kill_for_long": lambda c: c.exited("kill") and len(c.nodes()) == 2,
    "pause": paused,
    "pause_leader": lambda c: paused(c) == [c.leader],
    "pause_for_long": paused,
    "suspend": lambda c: paused(c) and c.clock_error() > 0.1,
    "split": lambda c: len(c.cuts()) == 4,
    "isolate_leader": lambda c: sum(c.leader in direction for direction in c.cuts()) == 4,
    "one_way": lambda c: len(c.cuts()) == 1,
    "deaf": lambda c: len(c.cuts()) == 2 and len({target for _, target in c.cuts()}) == 1,
    "mute": lambda c: len(c.cuts()) == 2 and len({source for source, _ in c.cuts()}) == 1,
    "cut_link": lambda c: len(c.cuts()) == 2,
    "cut_clients": lambda c: any({"c1", "c2"} & set(direction) for direction in c.cuts()),
    "silence_client": lambda c: any({"c1", "c2"} & set(direction) for direction in c.cuts()),
    "refuse_client": lambda c: c.world.loop.net.refused,
    "pause_client": lambda c: any(map(c.world.loop.is_paused, ("c1", "c2"))),
    "force_release_unread": lambda c: (
        "not-holder" in c.slugs and any(map(c.world.loop.is_paused, ("c1", "c2")))
    ),
    "fail_node": lambda c: len(paused(c)) == 1,
    "stale_standbys": lambda c: any(end.is_late for end in c.world.loop.net._endpoints),
    "long_outage": lambda c: len(paused(c)) + 3 - len(c.nodes()) >= 2,
    "flapping": lambda c: c.cuts() and c.notes.count("over") > 1,
    "slow_disk": lambda c: any(host.env.sync > c.world.sync for host in c.hosts.values()),
    "stalled_disk": lambda c: any(host.env.is_stalled for host in c.hosts.values()),
    "stalled_disks": lambda c: sum(host.env.is_stalled for host in c.hosts.values()) >= 2,
    "hanging_call": lambda c: any(host.env.hanging for host in c.hosts.values()),
    "slow_snapshot": lambda c: any(host.env.forks_wait for host in c.hosts.values()),
    "full_disk": full,
    "full_disk_of_leader": lambda c: full(c) == [c.leader],
    "full_disk_of_majority": lambda c: len(full(c)) == 2,
}
"""Effects that must end with their fault."""

EFFECTS: dict[str, Effect] = TEMPORARY | {
    "kill": lambda c: c.exited("kill") and any("middle write" in note for note in c.notes),
    "kill_leader": lambda c: c.exited("kill") == [c.leader],
    "kill_all": lambda c: not c.nodes(),
    "kill_at_start": killed_while_starting,
    "power_cut": lambda c: c.exited("power cut"),
    "power_cut_of_majority": lambda c: len(c.exited("power cut")) == 2,
    "power_cut_of_all": lambda c: len(c.exited("power cut")) == 3,
    "stop": lambda c: c.exited("SIGTERM"),
    "stop_leader": lambda c: c.exited("SIGTERM") == [c.leader],
    "rolling_restart": lambda c: len(set(c.exited("SIGTERM"))) == 3,
    "slow_link": delayed,
    "slow_client": delayed,
    "force_release": lambda c: "not-holder" in c.slugs and c.notes,
    "slow_network": delayed,
    "narrow_link": delayed,
    "loss": delayed,
    "reset": reconnected,
    "storm": reconnected,
    "loss_with_reset": reconnected,
    "late_bytes": lambda c: delayed(c) and reconnected(c),
    "damaged_segment": lambda c: c.counted("broken_checksum"),
    "garbage": lambda c: len(c.counted("refused_")) > 2,
    "intruder": lambda c: c.counted("refused_secret"),
    "node_of_another_cluster": lambda c: c.counted("refused_origin"),
    "failed_sync": failed_on_io_error,
    "failed_write": failed_on_io_error,
    "failed_folder": failed_on_io_error,
    "failing_reads": failed_on_io_error,
    "wipe": rejoined,
    "repeat_first_start": lambda c: any(node.core.log.began_late for node in c.nodes()),
    "flip_entry": rejected_its_data_and_rejoined,
    "flip_vote": rejected_its_data_and_rejoined,
    "flip_journal": rejected_its_data_and_rejoined,
    "flip_snapshot": rejected_its_data_and_rejoined,
    "flip_running": replaced_a_file,
    "flip_needed_snapshot": replaced_a_file,
    "delete_folder": got_its_folder_back,
    "hide_folder": got_its_folder_back,
    "flip_tail": lambda c: c.tail_was_cut,
    "flip_needed_tail": lambda c: c.tail_was_cut,
    "drift": lambda c: c.clock_error() > 0.001 and c.world.clocks_honest,
    "wild_clock": lambda c: c.clock_error() > 0.2,
    "leap": lambda c: c.clock_error() > 0.2,
    "snapshot": lambda c: c.snapshots,
    "snapshot_for_entries": lambda c: c.restores and not c.exits,
    "snapshot_of_held_entries": lambda c: c.restores and not c.exits,
    "back_up": lambda c: c.snapshots and c.notes,
    "restart_from_snapshots": restarted_from_snapshots,
    "transfer": lambda c: c.world.leader() not in (None, c.leader),
    "add_member": lambda c: len(c.voters()) == 6,
    "remove_member": lambda c: len(c.voters()) == 4,
    "remove_leader": lambda c: c.voters() and c.leader not in c.voters(),
    "replace_member": lambda c: len(c.voters()) == 5 and rejoined(c),
    "changes_at_once": lambda c: len(c.voters()) in (3, 4),
    "changes_at_first": lambda c: len(c.voters()) in (3, 4) and c.world.leader() != c.leader,
    "low_budget": lambda c: LimitReached.slug in c.slugs,
    "upgrade": upgraded,
    "downgrade": lambda c: len(c.exits) > 1 and not upgraded(c),
    "move": lambda c: moved(c) == 3,  # one by one, so running members learn it only from the log
    "move_all": lambda c: moved(c) == 3,
}
MEMBERSHIP = ("add_member", "remove_member", "remove_leader", "replace_member")
PROFILES = {
    **dict.fromkeys((*MEMBERSHIP, "changes_at_once", "changes_at_first"), "five"),
    **dict.fromkeys(("upgrade", "downgrade"), "upgrade"),
}
AFTER = {"flip_snapshot": "snapshot", "downgrade": "upgrade"}
"""Fault → the fault that must precede it."""


@pytest.mark.parametrize("fault", FAULTS)
def test_fault_has_its_effect_and_the_cluster_recovers(fault: str) -> None:
    workload = "chaos.workloads.locks:OwnLock" if fault.startswith("force_release") else "rings"
    sizes = {"segment": 2 << 10} if fault == "failed_folder" else {}  # only a new file meets it
    cluster, effect = Cluster(PROFILES.get(fault, "three"), workload, **sizes), EFFECTS[fault]
    with cluster.running():
        if fault in AFTER:
            cluster.inject(AFTER[fault], EFFECTS[AFTER[fault]])
        if fault == "stale_standbys":
            cluster.open_standby()
        assert not effect(cluster)
        cluster.inject(fault, effect)
        if fault in TEMPORARY:
            cluster.end_faults()
            cluster.world.run(0.1)
            assert not effect(cluster)


@pytest.mark.parametrize("fault", ["garbage", "intruder"])
def test_outsiders_cause_no_election(fault: str) -> None:
    cluster = Cluster()
    with cluster.running():
        terms = [node.core.term for node in cluster.nodes()]
        cluster.inject(fault, lambda c: c.notes.count("over") > 2)
        assert [node.core.term for node in cluster.nodes()] == terms
