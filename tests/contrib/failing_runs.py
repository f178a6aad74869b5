"""Runs that fail while all of them are inside their step, for the tests of `Saga(around=)`.

As a program, it prints what Sentry gets in each case. `sentry_sdk.init` patches threads and
logging for good, so it must not run in the tests' process. No event leaves this process.
"""

import asyncio
import json
import logging
import threading
from collections.abc import Callable
from typing import Any

from raftcoord.client import Message, Saga, StepRefused
from raftcoord.testing import MemoryCluster
from tests.project.reader import blocks

FAILING = "order-1", "order-2", "order-3"
REFUSED = "order-4"
ORDERS = *FAILING, REFUSED
MODES = "threads", "asyncio"
TIMEOUT = 60.0
DSN = "http://key@127.0.0.1:9800/1"


def attempt_twice(mode: str, around: Any, mark: Callable[[str], object]) -> None:
    """Attempt all runs concurrently, and then the failing ones again, which fail again.

    Args:
        mark: leaves a trace of an order. Each step calls it before any step ends.
    """
    saga = Saga("checkout", around=around)

    def end(message: Message) -> None:
        order = message.meta["order"]
        raise StepRefused(order) if order == REFUSED else OSError(order)

    def in_thread(message: Message) -> None:
        mark(message.meta["order"])
        threads.wait()
        end(message)

    async def in_task(message: Message) -> None:
        mark(message.meta["order"])
        await asyncio.wait_for(tasks.wait(), TIMEOUT)
        end(message)

    async def work_in_loop() -> None:
        nonlocal tasks
        async with cluster.async_client() as client:
            for orders in ORDERS, FAILING:
                tasks = asyncio.Barrier(len(orders))
                await saga.work(client, once=True)

    tasks: Any = None
    saga.step(in_thread if mode == "threads" else in_task, name="charge")
    saga.on_abort(lambda _: None, name="cancel")
    with MemoryCluster() as cluster, cluster.client() as client:
        for order in ORDERS:
            saga.start(client, {"order": order}, key=order)
        if mode == "asyncio":
            asyncio.run(work_in_loop())
            return
        for orders in ORDERS, FAILING:
            threads = threading.Barrier(len(orders), timeout=TIMEOUT)
            saga.work(client, once=True)


def main() -> None:
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration

    events = []

    class InMemory(sentry_sdk.Transport):
        def capture_envelope(self, envelope: Any) -> None:
            events.extend(filter(None, [envelope.get_event()]))

    guide: dict[str, Any] = {}
    (program,) = [code for code in blocks("docs/reference/sagas.md") if "sentry_sdk" in code]
    exec(program, guide)
    reported = guide["reported"]

    def mark(order: str) -> None:
        sentry_sdk.set_tag("order", order)
        sentry_sdk.add_breadcrumb(message=order)

    def only_scope(message: Message) -> Any:
        return sentry_sdk.isolation_scope()

    # Sentry 2 makes events of logged errors by default, and Sentry 3 only on request.
    from_log = [LoggingIntegration(event_level=logging.ERROR)]
    cases = {
        "capture": (reported, []),
        "capture and log": (reported, from_log),
        "log": (only_scope, from_log),
    }
    found = {}
    for name, (around, integrations) in cases.items():
        sentry_sdk.init(DSN, release="1", transport=InMemory, integrations=integrations)
        # The warning of a refusal is outside `around`, and only `reported` clears its breadcrumb.
        logging.getLogger("raftcoord").setLevel("WARNING" if around is reported else "ERROR")
        for mode in MODES:
            with sentry_sdk.isolation_scope():
                attempt_twice(mode, around, mark)
            found[f"{name} in {mode}"] = events.copy()
            events.clear()
    print(json.dumps(found, default=str))


if __name__ == "__main__":
    main()
