"""Headline figures for the README: lock cycles beside etcd, and failover time."""

from __future__ import annotations

from collections.abc import Iterator

from bench.report.results import OURS, Figure, Results, ratio
from bench.report.tables import Grid, number, ratio_range

BESIDE = "etcd"
CALLERS = (1, 16, 64)
PRODUCTION = (
    "A production request has TLS, a credential, an idempotency key and proxy headers; etcd then",
    "has TLS and authentication too. A plain request has none of these.",
)


def sentences(results: Results) -> Iterator[str]:
    """Yield the description of the machine and the method."""
    here = results.surroundings
    memory = f"{here['memory_mib'] / 1024:.1f} GiB"
    disk = f"{here['file_system']}, fdatasync of 256 bytes {results.floor.in_place:.3f} ms"
    machine = f"{here['cpu']}, {memory}, {here['kernel']}, {disk}"
    python = f"{here['python']} with uvloop {here['uvloop']}"
    rounds = max((len(figure.samples) for figure in _cycles(results)), default=0)
    version = results.versions.get(BESIDE)
    beside = f", beside {version} through its JSON gateway" if version else ""
    yield f"Three nodes and the load generator on one machine of {here['cores']} cores ({machine};"
    yield f"{python}), every system syncing to disk{beside}; medians of {rounds} interleaved"
    yield "repetitions, times of the whole cycle. Measured by `python3 -m bench`."
    if any(results.cases("production")):
        yield from PRODUCTION


def cycles(results: Results) -> Grid:
    """Return the rows of production requests, if they were measured, and then of plain ones.

    Raises ValueError if a case of the plain requests is missing.
    """
    rows = [
        _row("production", figure, results)
        for figure in results.figures
        if (figure.scenario, figure.system) == ("production", OURS)
    ]
    for where in ("leader", "follower"):
        for callers in CALLERS:
            ours = results.find("locks", f"{where}, {callers}", OURS)
            if ours is None:
                raise ValueError("this run has no lock cycles of raftcoord: --only locks,failover")
            rows.append(_row("plain", ours, results))
    times = ["p50", "p99"]
    heads = ["request", "lock+unlock over HTTP", "cycles/s", *times, f"{BESIDE}: cycles/s", *times]
    return Grid([*heads, "ratio of pairs", "range"], rows)


def _row(request: str, ours: Figure, results: Results) -> list[str]:
    where, callers = ours.case.split(", ")
    label = f"{callers} connection{'' if callers == '1' else 's'} to {_article(where)}"
    theirs = results.find(ours.scenario, ours.case, BESIDE)
    found = ratio(ours, theirs) if theirs else None
    beside = f"{number(found.median)} ×" if found else ""
    return [request, label, *_cells(ours), *_cells(theirs), beside, ratio_range(found)]


def failover_summary(results: Results) -> Iterator[str]:
    """Yield the sentence about failover time, if it was measured."""
    killed = [figure for figure in results.figures if figure.case == "killed (SIGKILL)"]
    summary = [
        f"{figure.system}: median {figure.value:.3f} s, at most {max(figure.values):.3f} s"
        for figure in killed
    ]
    if summary:
        yield f"Leader killed (SIGKILL) to the next accepted write, {len(killed[0].samples)} kills;"
        yield f"{'; '.join(summary)}."


def _cycles(results: Results) -> Iterator[Figure]:
    return (figure for figure in results.figures if figure.scenario == "locks")


def _article(where: str) -> str:
    return "the leader" if where == "leader" else "a follower"


def _cells(figure: Figure | None) -> list[str]:
    if figure is None:
        return ["", "", ""]
    p50, p99 = (figure.typical(what) or 0.0 for what in ("p50", "p99"))
    return [number(figure.value), f"{number(p50)} ms", f"{number(p99)} ms"]
