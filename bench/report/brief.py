"""Headline figures for the README: locks, keys and failover beside etcd and Redis."""

from __future__ import annotations

from collections.abc import Iterator

from bench.report.manual import MISSING, Row, both, measured
from bench.report.results import OURS, Results
from bench.report.tables import UNCLEAR, Grid, compare, number, rounds

ETCD, REDIS = "etcd", "redis"
NAMES = {ETCD: "etcd", REDIS: "Redis"}
RATES = {
    Row("lock+unlock from one Python thread", "clients", "1 thread"): REDIS,
    Row("lock+unlock with TLS and a credential, 64 connections", "production", "leader, 64"): ETCD,
    Row("key get, 64 connections", "keys", "get, leader, native : gRPC"): ETCD,
    Row("the same from etcd's gRPC clients", "keys", "get, leader, gRPC : gRPC"): ETCD,
}
"""Each headline rate → the system that it is compared with."""
FAILURES = (
    Row("is killed", "failover", "killed (SIGKILL)"),
    Row("goes silent", "failover", "silent (SIGSTOP)"),
)


def grid(results: Results) -> Grid:
    """Return both medians and their ratio for each headline rate."""
    rows = []
    for row, other in RATES.items():
        cells = [MISSING, "", ""]
        if figures := both(results, row, other):
            ours, theirs = (number(figure.value) for figure in figures)
            found = compare(*figures)
            ratio = f"{found.ratio} ({UNCLEAR})" if found.verdict == UNCLEAR else found.ratio
            cells = [ours, f"{NAMES[other]}: {theirs}", ratio]
        rows.append([row.label, *cells])
    return Grid(["per second", OURS, "other system", "ratio"], rows)


def sentences(results: Results) -> Iterator[str]:
    """Yield the failover times, and the conditions. Raises ValueError if etcd has no figures."""
    shown = measured(results, (*RATES, *FAILURES), ETCD)
    shown += [figure for row in RATES for figure in both(results, row, REDIS) or ()]
    times = []
    for row in FAILURES:
        if figures := both(results, row, ETCD):
            ours, theirs = (number(figure.value) for figure in figures)
            times.append(f"{ours} s after the leader {row.label} (etcd: {theirs} s)")
    if times:
        yield from (f"Writes resume {', and '.join(times)}.", "")
    here = results.surroundings
    yield (
        f"These are medians of {rounds(shown)}, with all nodes and the load on {here['cores']} "
        f"cores ({here['cpu']}). {results.versions[ETCD]} is used through gRPC, with the requests "
        "of its Go client's `Mutex` for locks. Redis runs as a single node, so it replicates "
        "nothing."
    )
