"""An idle cluster writes nothing."""

from tests.consensus.harness.lockstep import JOURNAL
from tests.consensus.harness.scenarios import led_by_a


def test_an_idle_cluster_writes_only_for_due_timers() -> None:
    world = led_by_a(advance=lambda term: b"advance")
    world.pump(rounds=10)

    def written() -> list[bytes]:
        return [
            disk.content(f"{JOURNAL}/{file}")
            for _, disk in sorted(world.disks.items())
            for file in disk.list(JOURNAL)
        ]

    logs, disks = [world[name].core.last().index for name in "ABC"], written()
    world.pump(rounds=1_000)  # a minute
    assert [world[name].core.last().index for name in "ABC"] == logs
    assert written() == disks

    due = world["A"].proposals.cluster_time() + 30_000
    for member in world.members.values():
        machine = member.machine
        machine.next_deadline = lambda it=machine: due if it.clock < due else None
    world.pump(rounds=1_000)
    assert [world[name].core.last().index for name in "ABC"] == [index + 1 for index in logs]
