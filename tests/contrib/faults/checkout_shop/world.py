"""A payment provider and the shop's customers, who follow a seeded plan for each order."""

from __future__ import annotations

import json
import random
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import requests

from cluster.harness.waiting import PATIENCE

MAX_DELAY = 2.0
"""Seconds by which a webhook, a cancel or a delayed request is put off, at most."""
RETRY = 0.3


class Plan(NamedTuple):
    """What happens to an order.

    Attributes:
        charge: the fate of the first request for a payment. A "delayed" one fails, and arrives
            later. With "forgotten", the provider recognizes neither its key nor the refund's.
        webhook: "early" precedes the response to that request, and "late" follows the order's end.
        cancel: "paid" is sent during the step after the wait, and "last" races with the commit.
    """

    account: str
    charge: str
    webhook: str
    cancel: str
    loses_refund: bool
    repeats_webhook: bool
    delays: tuple[float, ...]

    @classmethod
    def draw(cls, rng: random.Random) -> Plan:
        faults = ["lost", "lost, forgotten", "delayed", "delayed, forgotten"]
        return cls(
            account=rng.choice(["poor", *["rich"] * 7]),
            charge=rng.choice([*faults, *["answered"] * 8]),
            webhook=rng.choice(["late", *["early"] * 2, *["random"] * 7]),
            cancel=rng.choice(["at once", "paid", *["random", "last"] * 2, *["never"] * 6]),
            loses_refund=rng.random() < 0.3,
            repeats_webhook=rng.random() < 0.3,
            delays=tuple(rng.uniform(0, MAX_DELAY) for _ in range(3)),
        )


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        arguments = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with suppress(ConnectionError):  # a lost response, or a killed caller
            body = json.dumps(getattr(self.server, f"on_{self.path[1:]}")(**arguments)).encode()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class World(ThreadingHTTPServer):
    """The provider's server, and the requests to the shop, each of which is retried until answered.

    Attributes:
        payments: the provider's books, by the payment's id.
        cancels: the status with which the shop has answered each order's cancel.
        responds: while it is clear, the provider creates payments, but withholds its responses.
        withheld: the orders whose response is being withheld.
        unfinished: the requests that are still to be sent to the shop.
        errors: exceptions in the threads of this object.
    """

    request_queue_size = 128

    def __init__(self, shop_url: str, *, seed: int, counts: Counter[str]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self._shop_url = shop_url
        self._rng = random.Random(seed)
        self._counts = counts
        self._lock = threading.Lock()
        self._is_closed = threading.Event()
        self._keys: set[str] = set()
        self._charged: set[str] = set()
        self._by_reference: dict[str, list[dict[str, Any]]] = defaultdict(list)
        self.plans: dict[str, Plan] = {}
        self.payments: dict[str, dict[str, Any]] = {}
        self.cancels: dict[str, int] = {}
        self.responds = threading.Event()
        self.responds.set()
        self.withheld: set[str] = set()
        self.unfinished: set[Callable[[], bool]] = set()
        self.errors: list[BaseException] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._is_closed.set()
        self.responds.set()
        self.shutdown()
        self.server_close()

    def _later(self, delay: float, job: Callable[[], bool]) -> None:
        """Call a job after `delay` seconds, and again until it returns True."""

        def repeat() -> None:
            pause = delay
            try:
                while not self._is_closed.wait(pause) and not job():
                    pause = RETRY
            except Exception as error:  # noqa: BLE001 - the test raises it
                self.errors.append(error)
            self.unfinished.remove(job)

        self.unfinished.add(job)
        threading.Thread(target=repeat, daemon=True).start()

    def _ask(self, method: str, path: str, **body: object) -> requests.Response | None:
        """Send a request to the shop. Return None if it has to be repeated."""
        with suppress(requests.RequestException), requests.Session() as session:
            session.trust_env = False
            response = session.request(method, self._shop_url + path, json=body, timeout=PATIENCE)
            if response.status_code != 500:
                return response
        self._counts["requests that the shop did not answer"] += 1
        return None

    # The customers.

    def place_order(self) -> None:
        order = str(UUID(int=len(self.plans)))
        plan = self.plans[order] = Plan.draw(self._rng)

        def place() -> bool:
            if self._status(order) is None:
                return False
            if plan.cancel in ("at once", "random"):
                delay = plan.delays[0] if plan.cancel == "random" else 0
                self._later(delay, partial(self._cancel, order))
            return True

        self._later(0, place)

    def _status(self, order: str) -> str | None:
        """Place an order or repeat its request, and return its status."""
        account = self.plans[order].account
        response = self._ask("PUT", f"/orders/{order}", account=account, part="bolt", pieces=1)
        return None if response is None else response.json()["status"]

    def _cancel(self, order: str) -> bool:
        response = self._ask("POST", f"/orders/{order}/cancel")
        if response is not None:
            self.cancels.setdefault(order, response.status_code)
        return response is not None

    def on_pack(self, order: str) -> None:
        plan = self.plans[order]
        if plan.cancel == "last":
            self._later(plan.delays[0], partial(self._cancel, order))
        elif plan.cancel == "paid" and not self._cancel(order):
            raise ConnectionError

    # The provider.

    def on_create(self, order: str, account: str, key: str, reference: str) -> None:
        with self._lock:
            fault = "answered" if order in self._charged else self.plans[order].charge
            self._charged.add(order)
        create = partial(self._create, order, None if "forgotten" in fault else key, reference)
        if fault.startswith("delayed"):
            self._later(self.plans[order].delays[1], create)
        else:
            create()
        if not self.responds.is_set():
            self.withheld.add(order)
            self.responds.wait()
            self.withheld.discard(order)
        if fault != "answered":
            self._counts["lost responses"] += 1
            raise ConnectionError

    def _create(self, order: str, key: str | None, reference: str) -> bool:
        payment = {"id": str(uuid4()), "order": order, "status": "processing"}
        with self._lock:
            if key in self._keys:
                return True
            self._keys.add(key or payment["id"])
            self.payments[payment["id"]] = payment
            self._by_reference[reference].append(payment)
        plan = self.plans[order]
        report = partial(self._report, payment)
        if plan.webhook != "early" or not report():
            self._later(plan.delays[2], report)
        if plan.repeats_webhook:
            self._later(MAX_DELAY, partial(self._report, payment))
        return True

    def _report(self, payment: dict[str, Any]) -> bool:
        """Decide a payment, and send its webhook."""
        plan = self.plans[payment["order"]]
        if plan.webhook == "late" and self._status(payment["order"]) in (None, "pending"):
            return False
        with self._lock:
            if payment["status"] == "processing":
                payment["status"] = "failed" if plan.account == "poor" else "succeeded"
        response = self._ask("POST", "/webhook", payment=payment["id"])
        assert response is None or response.ok, response.text
        return response is not None

    def on_find(self, reference: str) -> list[dict[str, Any]]:
        return self._by_reference.get(reference, [])

    def on_get(self, payment: str) -> dict[str, Any]:
        return self.payments[payment]

    def on_refund(self, payment: str, key: str) -> str:
        record = self.payments[payment]
        plan = self.plans[record["order"]]
        with self._lock:
            if record["status"] != "succeeded" or record.get("refund_key", key) != key:
                self.errors.append(AssertionError(f"a refund of {record} with the key {key}"))
            if "refund_key" in record:
                return "already refunded" if "forgotten" in plan.charge else "refunded"
            record["refund_key"] = key
        if plan.loses_refund:
            self._counts["lost responses"] += 1
            raise ConnectionError
        return "refunded"
