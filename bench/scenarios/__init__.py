"""All scenarios, in the order in which they are run and reported."""

from bench.scenarios.crowds import Crowds
from bench.scenarios.failover import Failover
from bench.scenarios.keys import Keys, ManyKeys
from bench.scenarios.loads import Clients, Contended, Locks, Reads, Transactions
from bench.scenarios.overload import Overload
from bench.scenarios.production import Production
from bench.scenarios.programs import Programs
from bench.scenarios.queues import Queues
from bench.scenarios.rings import Lookups
from bench.scenarios.sagas import Sagas
from bench.scenarios.scenario import Case, Plan, Scenario, Selected
from bench.scenarios.sessions import Sessions
from bench.scenarios.slow_disks import SlowDisks
from bench.scenarios.traffic import Connections, Latency
from bench.scenarios.volume import Backup, Download, Held, Memory, Restart
from bench.scenarios.watchers import Watchers

ALL: dict[str, Scenario] = {
    scenario.name: scenario
    for scenario in (
        Production(), Locks(), Clients(), Contended(), Transactions(), Sagas(), Reads(), Lookups(),
        Keys(), Latency(), Connections(), Failover(), SlowDisks(), Queues(), Watchers(), Crowds(),
        Sessions(), Overload(), Programs(), ManyKeys(), Held(), Memory(), Restart(), Download(),
        Backup(),
    )
}  # fmt: skip

__all__ = ["ALL", "Case", "Plan", "Scenario", "Selected"]
