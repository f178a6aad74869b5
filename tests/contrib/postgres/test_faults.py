"""Sagas and messages on real nodes and a real database, with crashes and a faulty network."""

import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path

import pytest
from psycopg import IsolationLevel

from raftcoord.client import Client, Message
from raftcoord.contrib.sql import StepResponse
from raftcoord.contrib.sql.clean_up import listed
from tests.cluster.harness import LocalCluster, wait_for
from tests.contrib.harness.servers import Server
from tests.contrib.postgres.participants import apply, effects, serving
from tests.project.runner import ROOT

pytestmark = pytest.mark.slow
STEPS = "stock", "payment", "shipping"
SAGAS_PER_KILL = 3
SENDERS_PER_FAULT = 20


class Site:
    """Three nodes with callbacks, a client, and participants."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.stack = stack
        self.cluster = stack.enter_context(closing(LocalCluster(folder, fake=False)))
        self.cluster.up("--callbacks")
        self.nodes = ",".join(f"127.0.0.1:{self.cluster.port + number}" for number in range(3))
        self.client = stack.enter_context(Client(self.nodes))

    def serve(self, handle: Callable[[Message], StepResponse]) -> str:
        secret = (self.cluster.folder / "callback-secret").read_bytes()
        return self.stack.enter_context(serving(secret, handle))

    def kill_leader(self) -> None:
        while (leader := self.cluster.status()["leader"]) is None:
            self.is_settled()  # waits for an election
        self.cluster.run("kill", leader)

    def is_settled(self) -> bool:
        return not any(any(listed(self.client, each)) for each in ("open", "committed", "undoing"))

    def finish(self, number: int) -> str:
        """Wait for a transaction's last acknowledgement, and return its decision."""
        target = f"/v1/transactions/{number}?wait=1&until=finished"
        request = self.client._core.request
        wait_for(lambda: request("GET", target).value["state"] == "finished", target, 180)
        return self.client.transaction_state(number)["decision"]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def test_the_leader_is_killed_before_during_and_after_each_step(server: Server, site: Site) -> None:
    points = list(product((None, "abort"), STEPS, ("before", "during", "after")))
    killed = {point: threading.Event() for point in points}
    held: set[int] = set()

    def handle(message: Message) -> StepResponse:
        def reach(moment: str) -> None:
            point = points[message.meta["number"] % len(points)]
            if point == (message.decision, message.participant, moment):
                held.add(message.meta["number"])
                killed[point].wait(120)

        reach("before")
        with server.connect() as db:
            response = apply(db, message, lambda: reach("during"))
        reach("after")
        return response

    urls = dict.fromkeys(STEPS, site.serve(handle))
    expected = {}
    for first, point in enumerate(points):
        numbers, decisions = range(first, SAGAS_PER_KILL * len(points), len(points)), {}
        for at, number in enumerate(numbers):
            aborts = point[0] == "abort" or at % 3 == 0
            meta = {"number": number, "refuses": "shipping" if aborts else None}
            decisions[site.client.saga(urls, meta=meta).id] = "abort" if aborts else "commit"
            for name in STEPS[:2] if aborts else STEPS:
                expected[number, name] = "do undo" if aborts else "do"
        wait_for(lambda numbers=numbers: held.issuperset(numbers), f"all sagas are at {point}")
        site.kill_leader()
        killed[point].set()
        assert {number: site.finish(number) for number in decisions} == decisions
    assert effects(server) == expected


def test_every_request_is_duplicated_and_reordered(server: Server, site: Site) -> None:
    """Two copies of each request race, and a third arrives after the transaction has finished."""
    delayed: list[Message] = []
    thread = threading.local()

    def execute(message: Message) -> StepResponse:
        if not hasattr(thread, "db"):
            thread.db = site.stack.enter_context(closing(server.connect()))
        thread.db.isolation_level = IsolationLevel(message.meta["number"] % 3 + 2)
        return apply(thread.db, message)

    def handle(message: Message) -> StepResponse:
        delayed.append(message)
        if message.decision is None and message.meta.get("overtaken") == message.participant:
            site.client._core.request("POST", f"/v1/transactions/{message.transaction}/rollback")
            return StepResponse(504, b"")
        return random.choice(list(pool.map(execute, [message] * 2)))

    pool = site.stack.enter_context(ThreadPoolExecutor(8))
    urls = dict.fromkeys(STEPS, site.serve(handle))
    chance, cases = random.Random(1), []
    # Twelve consecutive numbers have each pair of protocol and isolation level twice.
    faults = product(("none", "refuses", "overtaken"), STEPS, range(12))
    for number, (fault, victim, _) in enumerate(faults):
        begin = site.client.tcc if number % 2 else site.client.saga
        cases.append(
            (begin(urls, meta={"number": number, fault: victim}, timeout=900).id, fault, victim)
        )
    for transaction, fault, _ in cases:
        assert site.finish(transaction) == ("commit" if fault == "none" else "abort")
    list(pool.map(execute, chance.sample(delayed, len(delayed))))
    found = effects(server)
    for number, (_, fault, victim) in enumerate(cases):
        actions = {found.get((number, name)) for name in STEPS}
        if fault == "none":
            assert actions == {"do confirm" if number % 2 else "do"}
        else:
            assert actions <= {None, "do undo"}
            assert (number, victim) not in found


def test_senders_are_killed_around_their_commit(server: Server, site: Site) -> None:
    """Two followers deliver, while they, the database and the cluster fail in turn."""

    def handle(message: Message) -> StepResponse:
        with server.connect() as db:
            return apply(db, message)

    def follow() -> subprocess.Popen[bytes]:
        args = [
            "tx",
            "recover",
            "--follow",
            "--every=600",
            "--dsn",
            server.dsn,
            "--nodes",
            site.nodes,
        ]
        process = subprocess.Popen([sys.executable, "-m", "raftcoord", *args], cwd=ROOT)
        site.stack.enter_context(process)
        site.stack.callback(process.kill)
        return process

    def send(phase: int) -> None:
        bounds = (str(each * SENDERS_PER_FAULT) for each in (phase, phase + 1))
        args = ["tests.contrib.postgres.senders", server.dsn, url, *bounds]
        subprocess.run([sys.executable, "-m", *args], cwd=ROOT, check=True)

    url, doomed, survivor = site.serve(handle), follow(), follow()
    send(0)
    server.kill()
    server.start()
    send(1)
    site.kill_leader()
    send(2)
    site.cluster.run("down")
    send(3)
    doomed.kill()
    site.cluster.up()
    send(4)
    wait_for(lambda: not server.do("table raftcoord.outbox") and site.is_settled(), "delivery", 180)
    found = effects(server)
    orders = {number for number, name in found if name == "order"}
    assert found == dict.fromkeys(product(orders, ("order", "mail")), "do")
    assert orders.issuperset(range(1, 5 * SENDERS_PER_FAULT, 4))
    assert orders.isdisjoint(range(0, 5 * SENDERS_PER_FAULT, 4))
    assert survivor.poll() is None
