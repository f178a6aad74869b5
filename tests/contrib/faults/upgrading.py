"""Runs the shop of `deploying` through a rolling upgrade from raftcoord's latest release.

    python -m tests.contrib.faults.upgrading --runs 2000 --deployments 2 --kills 10

The shop's nodes, workers and web server begin with that release, as does an additional relay of its
outbox. These changes precede the deployments, and the kills fall between them:

1. One worker gets the new version, earlier than the manual advises. It is never killed before step
   3, and so lives through step 2.
2. The nodes are upgraded one by one, and the feature level rises.
3. The other worker gets the new version, and the old relay stops.
4. The shop's next release is deployed, which gives the web server the new version too.

Both workers must execute steps in each mix of versions.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from click.testing import CliRunner

from cluster.harness.child import Child
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord import cli
from raftcoord.commands import LEVELS
from raftcoord.local.commands.up import PROGRAM
from tests.cluster.harness import LocalCluster
from tests.cluster.helpers import BUILD
from tests.cluster.load import ask
from tests.cluster.own_nodes import download
from tests.contrib.faults.deploying import POLL, Shop, main, operate
from tests.project.runner import ROOT
from tests.released import LATEST, released_build

NODES = 1, 2, 3
STEPS = "POST /v1/transactions/{id}/steps"
_COUNT = re.compile(
    r'^raftcoord_request_seconds_count\{method="(\w+)",route="(.+)",status="(\d+)"\} (\S+)', re.M
)


class Nodes:
    """Three nodes that begin with the latest release. `exits` ends them."""

    def __init__(self, folder: Path, exits: ExitStack) -> None:
        self.cluster = exits.enter_context(closing(LocalCluster(folder, fake=False)))
        self.cluster.environment[PROGRAM] = shlex.join([*BUILD, str(released_build(LATEST))])
        self.cluster.up()
        self._running = set(NODES)
        self.wait_for_level(LATEST.level)

    def _port(self, number: int) -> int:
        return self.cluster.port + number - 1

    def wait_until_safe(self, number: int) -> None:
        """Wait until the cluster can spare a node."""
        words = "cluster", "can-stop", f"n{number}", "--wait", f"{PATIENCE:g}s"
        verdict = CliRunner().invoke(cli.main, [*words, f"--nodes=127.0.0.1:{self._port(number)}"])
        assert verdict.exit_code == 0, verdict.output

    def stop(self, number: int) -> None:
        self.cluster.run("stop", str(number))
        self._running.remove(number)

    def start_upgraded(self, number: int) -> None:
        (self.cluster.folder / f"n{number}.new").touch()
        self.cluster.run("start", str(number))
        self._running.add(number)

    def levels(self) -> set[int]:
        """Return the feature levels of the running nodes."""
        return {ask(self._port(each), "GET", "/v1/status")["level"] for each in self._running}

    def wait_for_level(self, level: int) -> None:
        wait_for(lambda: self.levels() == {level}, f"level {level}", interval=POLL)

    def responses(self, request: str) -> int:
        """Return how often the running nodes have answered a request with success."""
        texts = (download(self._port(each), "/metrics").decode() for each in self._running)
        return sum(
            int(float(count))
            for method, route, code, count in _COUNT.findall("".join(texts))
            if f"{method} {route}" == request and code == "200"
        )


class UpgradingShop(Shop):
    """A shop that begins with raftcoord's latest release."""

    def __init__(self, nodes: Nodes, exits: ExitStack, *, runs: int, backlog: int) -> None:
        self._old_build = released_build(LATEST)
        self._survivor: Child | None = None
        super().__init__(nodes.cluster, exits, runs=runs, backlog=backlog, build=self._old_build)
        self._members = nodes
        words = "raftcoord", "tx", "recover", "--follow", "--dsn", self._server.dsn
        self._old_relay: Child = self._start("relay", *words)

    def changes(self) -> list[Callable[[], None]]:
        """Return the steps of the upgrade, in their order."""
        nodes = [partial(self._upgrade_node, number) for number in NODES]
        return [self._upgrade_first_worker, *nodes, self._upgrade_second_worker, self.deploy]

    def _add_worker(self) -> None:
        super()._add_worker()
        # Kills and stops hit the first worker.
        self._workers.sort(key=lambda worker: worker is self._survivor)

    def _upgrade_first_worker(self) -> None:
        self._build = ROOT
        self._replace_worker(is_aimed=True)
        self._survivor = self._workers[-1]
        self._build = self._old_build  # for the successors of the other worker
        self._expect_both_to_work()

    def _upgrade_node(self, number: int) -> None:
        """Stop a node while the orders flow, and start it while both workers are in a step."""
        nodes = self._members
        nodes.wait_until_safe(number)
        self._occupy_workers()
        nodes.stop(number)
        with self._holding_steps(*self._workers):
            assert nodes.levels() == {LATEST.level}
            nodes.start_upgraded(number)
            if number == NODES[-1]:
                nodes.wait_for_level(LEVELS.highest)
        self.counts["upgraded nodes"] += 1
        self._expect_both_to_work()

    def _upgrade_second_worker(self) -> None:
        self._build = ROOT
        self._replace_worker(is_aimed=True)
        assert self._old_relay.alive, self._old_relay.describe_exit()
        self._old_relay.stop()
        self._expect_both_to_work()
        assert self._survivor in self._workers
        self._survivor = None
        self._workers.reverse()  # the oldest is first again

    def _expect_both_to_work(self) -> None:
        """Wait until each worker has begun a step, and one more step has been recorded."""
        responses = self._members.responses
        with self._holding_steps(*self._workers):
            steps = responses(STEPS)
        wait_for(lambda: responses(STEPS) > steps, "a recorded step", interval=POLL)


def run(folder: Path, *, runs: int, deployments: int, kills: int, backlog: int) -> Counter[str]:
    """Do `deploying.run`, with the upgrade before these deployments."""
    with ExitStack() as exits:
        shop = UpgradingShop(Nodes(folder, exits), exits, runs=runs, backlog=backlog)
        operate(shop, [*shop.changes(), *[shop.deploy] * deployments], runs=runs, kills=kills)
        return shop.counts


if __name__ == "__main__":
    main(run, __doc__)
