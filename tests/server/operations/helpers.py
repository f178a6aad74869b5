"""Capturing metrics, logs and traces, and causing memory and certificate problems."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client.parser import text_string_to_metric_families

from raftcoord.cli.security.authority import Authority
from raftcoord.commands import SetBudget
from raftcoord.machine.budget import Share
from raftcoord.machine.store.accounts import Account
from raftcoord.server.operations.certificates.expiry import expiry_problems
from raftcoord.server.operations.certificates.loading import Certificates
from raftcoord.server.operations.health import capacity
from raftcoord.server.operations.health.capacity import INTERVAL, Outlook
from raftcoord.server.operations.health_problems import HealthProblem
from raftcoord.server.operations.telemetry.traces import Traces
from tests.certificates import DAY, CertificateFolder
from tests.server.harness import Harness, served
from tests.server.operations.stuck_sagas import apply

MIB = 1 << 20
LIMIT = 900 * MIB
"""Limit for slots in these tests. A single owner is rejected at 800 MiB."""


class Slots:
    """Use of the account "slots" over time, without the records."""

    def __init__(self, server: Harness) -> None:
        apply(server, SetBudget({"memory": 0, "slots": LIMIT}))
        self.server = server
        self.account: Account = server.machine.once.table.account
        self.now = 0

    def run(self, seconds: int, mebibytes: Callable[[int], float]) -> list[Outlook]:
        """Take samples of a use that is a function of the seconds from now. Return the outlooks."""
        found = []
        for passed in range(0, seconds + 1, INTERVAL):
            self.account.bytes = int(mebibytes(passed) * MIB)
            self.server.context.capacity.sample(self.server.machine, self.now + passed)
            found.append(self.outlook())
        self.now += seconds + INTERVAL
        return found

    def outlook(self) -> Outlook:
        outlooks = self.server.context.capacity.outlooks(self.server.machine)
        return next(it for it in outlooks if it.usage.name == "slots")


async def problems(server: Harness) -> list[str]:
    return (await server.get("/v1/cluster")).json()["problems"]


async def every_memory_problem() -> list[str]:
    """Return one message of each kind about the memory budget."""
    async with served() as server:
        server.machine._store.bytes = 2 << 30
        view = (await server.get("/v1/cluster")).json()
        found, slots = view["problems"] + view["warnings"], Slots(server)
        for use in (lambda seconds: 730, lambda seconds: 610 + seconds, lambda seconds: 800):
            slots.run(120, use)
            found += await problems(server)
        return [*found, capacity.describe_share(Share("shop", "locks", 8, 1)).text]


def authority(days: float) -> Authority:
    """Return a CA that expires this many days from now."""
    now = datetime.now(UTC)
    return Authority.make(now - 30 * DAY, now + days * DAY)


def append(path: str | Path, data: bytes) -> None:
    with open(path, "ab") as file:
        file.write(data)


def every_certificate_problem(folder: Path) -> list[HealthProblem]:
    """Return one problem of each kind about certificates."""
    files = CertificateFolder(folder).files("n1")
    append(files.ca, authority(2).files()[0])
    certificates = Certificates(files, "n1")
    Path(files.cert).write_text("damaged")
    certificates.poll()
    expired = [expiry._replace(at=0) for expiry in certificates.expiries]
    return [*certificates.problems(), *expiry_problems("n1", expired)]


Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


async def samples(server: Harness) -> Samples:
    """Scrape /metrics and return the values by name and labels."""
    reply = await server.get("/metrics")
    assert reply.headers["content-type"].startswith("text/plain; version=")
    found = text_string_to_metric_families(reply.body.decode())
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in found
        for sample in family.samples
    }


def value(found: Samples, name: str, **labels: str) -> float:
    return found[name, frozenset(labels.items())]


TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = f"00-{TRACE}-00f067aa0ba902b7-01"


def logged_fields(caplog: pytest.LogCaptureFixture) -> list[dict[str, Any]]:
    """Return the structured fields of the captured log records."""
    return [vars(record)["about"] for record in caplog.records if hasattr(record, "about")]


def traced(server: Harness) -> tuple[Traces, InMemorySpanExporter]:
    """Enable tracing with an in-memory exporter."""
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    made = Traces(provider)
    object.__setattr__(server.context, "traces", made)
    return made, exporter
