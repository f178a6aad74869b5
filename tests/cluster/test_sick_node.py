"""The rule for a sick node, with real processes.

Whatever fails around one node, the cluster keeps serving, and within 15 s its health or the node's
log names the cause. All rows share one cluster, which is healthy before and after each.
"""

from __future__ import annotations

import re
import resource
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from chaos.nemesis.fault import FaultContext, NotReached
from chaos.nemesis.faulty.control import Control
from chaos.nemesis.faulty.wrapping import control_file
from chaos.nemesis.links import Rule
from chaos.nemesis.logs import Collector
from raftcoord.client import Client, Grant
from raftcoord.local.data.layout import HOST
from tests.chaos.nemesis.harness import prepared
from tests.cluster.load import Load, answered, judged

pytestmark = pytest.mark.slow

NAMED_WITHIN = 15.0
"""Seconds from the start of a fault until it must be named."""
ROLES = {"leader": "n1", "follower": "n2"}
"""The sick node of each role. They differ because a node repeats a warning only once a minute."""
BYSTANDER = "n3"
CONNECTIONS = 64
"""Each node's connection limit."""
SLOW_LINK = 2_000
"""Bytes per second of a slow link. Four concurrent writes of the load need 2 s for it."""
SPARE_MEMORY = 256 << 20
"""Bytes by which a node may grow under a memory limit. The default budget needs far more."""


class Cluster:
    """The running nodes, and an operator's view of them."""

    def __init__(self, context: FaultContext) -> None:
        self.context, self.nodes = context, context.nodes

    def health(self, *fields: str) -> list[str]:
        """Return the "problems" or "warnings" of all nodes that respond, as `cluster show` does."""
        fetch = partial(self.nodes.connect.fetch_json, "GET", path="/v1/cluster", timeout=1)
        views = filter(None, map(fetch, self.nodes.addresses.values()))
        return [text for view in views for field in fields for text in view[field]]

    def log(self, node: str) -> list[str]:
        return self.nodes.place(node).log.read_text().splitlines()

    def wait(self, reached: Callable[[], object], failure: str, seconds: float = 0.0) -> None:
        """Wait as `FaultContext.wait` does, but fail with the health and the ends of the logs."""
        try:
            self.context.wait(reached, failure, seconds)
        except NotReached as error:
            logs = [line for node in self.nodes.ids for line in self.log(node)[-10:]]
            pytest.fail("\n".join([str(error), *self.health("problems", "warnings"), *logs]))

    def is_healthy(self) -> bool:
        return self.nodes.ready() and not self.health("problems")

    def transfer_to(self, node: str) -> bool:
        """Return whether the node is the leader; if not, ask the leader to transfer to it."""
        leader = self.context.leader()
        if leader != node:
            answered(self.nodes.place(leader).port, "POST", "/v1/cluster/transfer", {"to": node})
        return leader == node


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    faults = ("hung-disk", "full-disk", "blocked-log", "slow-links")
    with prepared(tmp_path_factory.mktemp("sick"), faults) as context:
        for launch in context.nodes.launch.values():
            launch.flags += ["--limits-connections", str(CONNECTIONS)]
            # The nodes dial each other by a name that needs no real name server.
            config = launch.place.config
            config.write_text(config.read_text().replace(f'peer = "{HOST}:', 'peer = "localhost:'))
        context.nodes.start_all()
        yield Cluster(context)


@contextmanager
def switched_on(setting: str, cluster: Cluster, node: str) -> Iterator[None]:
    """Inject a fault within the node's process."""
    control = Control.open(control_file(cluster.context, node))
    setattr(control, setting, True)
    try:
        yield
    finally:
        setattr(control, setting, False)


@contextmanager
def link_rules(cluster: Cluster, rules: Iterable[Rule]) -> Iterator[None]:
    cluster.context.links.apply_rules(cluster, rules)
    try:
        yield
    finally:
        cluster.context.links.heal(cluster)


def reconnecting(cluster: Cluster, node: str) -> AbstractContextManager[None]:
    """Reset a connection that the majority does not need. The node logs that, and dials again."""
    return link_rules(cluster, [Rule(node, BYSTANDER, storm=3.0)])


@contextmanager
def blocked_log(cluster: Cluster, node: str) -> Iterator[None]:
    collector = Collector.of(cluster.context, node)
    collector.block()
    try:
        with reconnecting(cluster, node):
            yield
    finally:
        collector.unblock()


@contextmanager
def connection_limit(cluster: Cluster, node: str) -> Iterator[None]:
    address = HOST, cluster.nodes.place(node).port
    with ExitStack() as connections:
        for _ in range(2 * CONNECTIONS):
            connections.enter_context(socket.create_connection(address))
        yield


@contextmanager
def memory_limit(cluster: Cluster, node: str) -> Iterator[None]:
    pid = cluster.nodes.children[node].pid
    used = int(re.findall(r"VmData:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) << 10
    soft, hard = resource.prlimit(pid, resource.RLIMIT_DATA)
    resource.prlimit(pid, resource.RLIMIT_DATA, (used + SPARE_MEMORY, hard))
    try:
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_DATA, (soft, hard))


@contextmanager
def silent_name_server(cluster: Cluster, node: str) -> Iterator[None]:
    with switched_on("lookups_hang", cluster, node), reconnecting(cluster, node):
        yield


def slow_link(cluster: Cluster, node: str) -> AbstractContextManager[None]:
    pairs = cluster.context.links.pairs(node)
    return link_rules(cluster, [Rule(*pair, rate=SLOW_LINK) for pair in pairs])


SICKNESSES: dict[str, tuple[Callable[[Cluster, str], AbstractContextManager[None]], str]] = {
    # The fault, and a pattern for the problem, warning or log line that names it.
    "hung-disk": (partial(switched_on, "hung"), "the disk of {node} hangs"),
    "full-disk": (partial(switched_on, "full"), "the disk of {node} is full"),
    "blocked-log": (blocked_log, "the log of {node} is blocked"),
    "connection-limit": (connection_limit, r"{node} has reached its limit of \d+ connections"),
    "memory": (memory_limit, r"the memory limit of {node} is \d+ MiB \(ulimit -d\)"),
    "name-server": (silent_name_server, "the name server does not answer for localhost"),
    "slow-link": (
        slow_link,
        (
            r"{node} is (\d+ entries )?behind"
            r"|{node} is connected to \w+ and does not answer"
            r"|entries wait for a majority .*missing_at=n2,n3"
        ),
    ),
}


def wait_for_renewal(cluster: Cluster, grant: Grant) -> None:
    """Wait until the client has renewed the lock by itself. Raises LockLost."""
    ends_at = time.monotonic() + grant.remaining()

    def is_renewed() -> bool:
        grant.ensure_held()
        return time.monotonic() + grant.remaining() > ends_at + 1

    cluster.wait(is_renewed, "the lock was not renewed")


@pytest.mark.parametrize("name", SICKNESSES)
@pytest.mark.parametrize("role", ROLES)
def test_cluster_serves_and_names_the_cause(cluster: Cluster, role: str, name: str) -> None:
    (sickness, pattern), sick, nodes = SICKNESSES[name], ROLES[role], cluster.nodes
    cause = re.compile(pattern.format(node=sick))
    cluster.wait(cluster.is_healthy, "the cluster was not healthy")
    cluster.wait(partial(cluster.transfer_to, ROLES["leader"]), "the leader did not change")
    old_lines = len(cluster.log(sick))

    def is_named() -> bool:
        reports = cluster.health("problems", "warnings") + cluster.log(sick)[old_lines:]
        return any(map(cause.search, reports))

    others = tuple(number for number, node in enumerate(nodes.ids, 1) if node != sick)
    with ExitStack() as stack:
        load = Load(nodes, callers=4, meta="x" * 1_000, through=others, pause=0.05)
        stack.callback(load.end)
        client = stack.enter_context(Client(nodes.addresses.values()))  # it connects to the leader
        grant = stack.enter_context(client.lock(f"{role}/{name}"))
        with sickness(cluster, sick):
            cluster.wait(is_named, "the cause was not named", NAMED_WITHIN)
            load.more(20)
            wait_for_renewal(cluster, grant)
            client.keys.put("written", name)
    cluster.wait(cluster.is_healthy, "the cluster did not recover")
    judged(nodes, load)
