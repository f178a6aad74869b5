"""The bytes that the budget counts for transactions are close to those that CPython allocates."""

import gc
import tracemalloc
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.machine import Machine
from tests.machine.resources.finished_helpers import DTM, OK, ORDER, Fast, run
from tests.machine.resources.helpers import UNAVAILABLE, URL

CART = {"cart": [{"sku": f"sku-{line:06}", "price": 1_000 + line} for line in range(2_500)]}
BRANCHES = tuple(c.DtmBranch(f"0{step}", URL, URL, b'{"amount":30}') for step in (1, 2, 3))


def begin_failing(driver: Fast, key: str) -> None:
    options = c.CallbackOptions(trace={"traceparent": "0" * 55})
    number = driver.do(replace(ORDER, key=key, options=options)).id
    driver.do(c.VoteTransaction(number, {"stock": "commit"}, {"stock": b'{"id":12}'}, OK))
    note = c.CallbackNote(number, "payment", 3, 1_000, "failed", True, (UNAVAILABLE,) * 3)
    driver.do(c.NoteCallbacks((note,)))


def run_dtm(driver: Fast, key: str) -> None:
    number = driver.do(replace(DTM, gid=key, branches=BRANCHES)).id
    driver.do(c.VoteTransaction(number, {branch.id: "commit" for branch in BRANCHES}))


CASES: dict[str, tuple[int, Callable[[Fast, str], object]]] = {
    "open saga": (300, lambda it, key: it.do(replace(ORDER, key=key))),
    "failing saga": (300, begin_failing),
    "finished saga": (600, lambda it, key: run(it, key=key)),
    "shrunk saga": (600, lambda it, key: it.do(c.ForgetTransaction(run(it, key=key)))),
    "open cart": (5, lambda it, key: it.do(replace(ORDER, key=key, meta=CART))),
    "finished cart": (5, lambda it, key: run(it, key=key, meta=CART)),
    "plain": (600, lambda it, key: it.do(c.BeginTransaction(("db", "queue"), 60_000))),
    "wide": (50, lambda it, key: it.do(c.BeginTransaction(tuple(map(str, range(10, 74))), 60_000))),
    "open dtm": (300, lambda it, key: it.do(replace(DTM, gid=key, branches=BRANCHES))),
    "finished dtm": (600, run_dtm),
    "prepare": (600, lambda it, key: it.do(c.SimplePrepare(key=key, value="on", expire=60_000))),
}


def allocated_by_restore(snapshot: list[bytes]) -> int:
    gc.collect()
    tracemalloc.start()
    try:
        machine = Machine()
        machine.restore(snapshot)
        gc.collect()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("case", CASES)
def test_counted_bytes_match_the_allocated_ones(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    (count, add), driver = CASES[case], Fast()
    driver.identity, driver.time = "shop", 1 << 40
    monkeypatch.setattr(type(driver.machine.feed), "add", lambda *_: None)
    empty = list(driver.machine.pack())
    for number in range(count):
        add(driver, f"order/{number + 1_000_000}")
    allocated = allocated_by_restore(list(driver.machine.pack())) - allocated_by_restore(empty)
    # The sizes of objects differ between versions of Python.
    assert driver.machine.transactions.bytes == pytest.approx(allocated, rel=0.3)
    assert case != "finished saga" or allocated <= 500 * count
