"""The table in docs/operate/capacity.md agrees with the state machine's accounts."""

import re
from collections.abc import Callable
from uuid import UUID

import pytest
from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.commands import BudgetBounds
from raftcoord.machine.budget import SHARE
from tests.machine.resources.finished_helpers import DTM
from tests.machine.resources.helpers import HOUR, Cluster
from tests.project.runner import ROOT

PAGE = (ROOT / "docs" / "operate/capacity.md").read_text()
RECORDS = 300
STEPS = ("stock", "payment", "shipping")
SECONDS = {"10 min": 600, "1 h": 3_600, "1 d": 86_400}


def lock(cluster: Cluster, number: int, key: str | None = None) -> None:
    cluster.call(c.AcquireLock(f"orders/{number:08}", "worker-1", ttl=HOUR), key=key)


def keyed_lock(cluster: Cluster, number: int) -> None:
    lock(cluster, number, str(UUID(int=number)))


def waiter(cluster: Cluster, number: int) -> None:
    cluster.call(c.AcquireLock("orders", f"worker-{number}", ttl=HOUR, wait=HOUR))


def slot(cluster: Cluster, number: int) -> None:
    cluster.call(c.ClaimSlot("webhooks", f"evt_{number:020}", "worker-1", HOUR))


def finish(cluster: Cluster, begin: c.BeginTransaction) -> int:
    number = cluster.call(begin).id
    for name in begin.participants:
        cluster.call(c.VoteTransaction(number, {name: "commit"}))
    for name in begin.participants:
        cluster.call(c.AcknowledgeTransaction(number, name))
    assert cluster.machine.transactions.count()["over"] > 0
    return number


def transaction(cluster: Cluster, number: int) -> None:
    finish(cluster, c.BeginTransaction(("orders", "billing"), HOUR, "auto"))


def saga(cluster: Cluster, number: int) -> int:
    urls = {name: f"https://{name}.example/saga" for name in STEPS}
    meta, key = {"order": number, "text": "x" * 80}, f"order/{number:08}"
    options = {"meta": meta, "callbacks": urls, "key": key, "ask": "in_order"}
    return finish(cluster, c.BeginTransaction(STEPS, HOUR, "auto", **options))


def dtm_saga(cluster: Cluster, number: int) -> None:
    url, payload = "https://shop.example/".ljust(50, "x"), b"1" * 100
    branches = tuple(c.DtmBranch(f"0{step}", url, url, payload) for step in (1, 2, 3))
    begun = cluster.call(replace(DTM, gid=f"{number:022}", branches=branches))
    cluster.call(c.VoteTransaction(begun.id, {branch.id: "commit" for branch in branches}))


def shrunk_saga(cluster: Cluster, number: int) -> None:
    cluster.call(c.ForgetTransaction(saga(cluster, number)))


CASES: dict[str, tuple[str, Callable[[Cluster, int], object]]] = {
    "write with an `Idempotency-Key`": ("idempotency", keyed_lock),
    "slot": ("slots", slot),
    "transaction of two participants": ("transactions", transaction),
    "saga of three steps": ("transactions", saga),
    "dtm saga of three branches": ("transactions", dtm_saga),
    "shrunk saga": ("transactions", shrunk_saga),
    "session": ("sessions", lambda cluster, number: cluster.call(c.OpenSession(HOUR))),
    "held lock": ("locks", lock),
    "waiter": ("locks", waiter),
}


def number_in(cell: str) -> int:
    return int(re.match(r"[\d,]+", cell)[0].replace(",", ""))


@pytest.mark.parametrize("record", CASES)
def test_sizes_and_rates_are_those_of_the_state_machine(record: str) -> None:
    feature, add = CASES[record]
    cluster = Cluster()
    space = cluster.machine.budget.free(feature) * SHARE / (SHARE + 1)
    for number in range(RECORDS):
        add(cluster, number)
    size = next(it.used for it in cluster.machine.budget.usage() if it.name == feature) / RECORDS
    (row,) = re.findall(rf"^\| {record} \| (.*) \|$", PAGE, re.M)
    stated_size, kept, count, rate = row.split(" | ")
    assert number_in(stated_size) == pytest.approx(size, rel=0.05)
    assert number_in(count) == pytest.approx(space / size, rel=0.05)
    if kept in SECONDS:
        assert number_in(rate) == pytest.approx(space / size / SECONDS[kept], rel=0.05)


def test_default_limits_are_on_the_page() -> None:
    stated = re.findall(r"^\| `(\w+)` \| ([\d,]+) MiB \|", PAGE, re.M)
    assert {name: number_in(size) << 20 for name, size in stated} == BudgetBounds.MEMORY_LIMITS
