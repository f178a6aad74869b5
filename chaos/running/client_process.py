"""A client process with one thread per agent: `python -m chaos.running.client_process`.

It reads a `Plan` as JSON from the first line of stdin. When stdin closes, the agents finish their
current step. If the runner has died, the process exits at once: the nodes are gone too, and other
programs may be using their addresses.
"""

from __future__ import annotations

import os
import sys
import threading
import traceback
from pathlib import Path
from random import Random

import msgspec
from msgspec import Struct

from chaos.exit_status import BUG
from chaos.history import FORMAT, Header, Writer
from chaos.workloads import Probe, Workload, workload
from chaos.workloads.driver.agent import Agent, drive
from cluster.harness.connect import ConnectOptions


class Plan(Struct, frozen=True, forbid_unknown_fields=True):
    """Configuration of a client process.

    Args:
        seed: the run's seed; combined with the name to seed each agent.
        ports: each node's local port or "host:port".
        workloads: workload names, one agent each; "probe" starts one agent per node.
        pause: minimum seconds between an agent's operations.
        name_prefix: see `Caller`.
        connect: connection options.
        client: its name.
        history: path of its history file.
    """

    seed: int
    ports: dict[str, int | str]
    workloads: tuple[str, ...]
    pause: float
    name_prefix: str
    connect: ConnectOptions
    client: str = ""
    history: str = ""


def main() -> int:
    """Run the agents until stdin closes."""
    starter = os.getppid()
    plan = msgspec.json.decode(sys.stdin.readline(), type=Plan)
    writer = Writer(Path(plan.history), Header(FORMAT, tuple(plan.ports)))
    agents = [each for name in plan.workloads for each in _agents(name, plan, writer)]
    threading.excepthook = _broken
    threads = [threading.Thread(target=_work, args=each, daemon=True) for each in agents]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    if os.getppid() != starter:
        return 0
    for agent, _ in agents:
        agent.stopping.set()
    for thread in threads:
        thread.join()
    writer.close()
    return 0


def _agents(name: str, plan: Plan, writer: Writer) -> list[tuple[Agent, Workload]]:
    """Create the agents of a workload, each with its own workload instance."""

    def agent(label: str, ports: dict[str, int | str]) -> Agent:
        full = f"{plan.client}.{label}"
        made = Agent(full, ports, writer, Random(f"{plan.seed}/{full}"), plan.pause, plan.connect)
        made.name_prefix = plan.name_prefix
        return made

    if name == Probe.name:
        alone = [agent(f"probe-{node}", {node: port}) for node, port in plan.ports.items()]
        return [(each, Probe(each)) for each in alone]
    kind = workload(name)
    one = agent(kind.name, plan.ports)
    return [(one, kind(one))]


def _work(agent: Agent, load: Workload) -> None:
    while not agent.stopping.is_set():
        drive(load.step())
    agent.close()


def _broken(failed: threading.ExceptHookArgs) -> None:
    """Exit when a workload crashes, so that the run does not silently test less."""
    traceback.print_exception(failed.exc_type, failed.exc_value, failed.exc_traceback)
    sys.stderr.flush()
    os._exit(BUG)


if __name__ == "__main__":
    sys.exit(main())
