"""Headline figures for the README: lock cycles beside etcd, and failover time."""

from __future__ import annotations

from collections.abc import Iterator

from bench.report.results import OURS, Figure, Results, ratio
from bench.report.tables import Grid, number

BESIDE = "etcd"
CALLERS = (1, 16, 64)


def sentences(results: Results) -> Iterator[str]:
    """Yield the description of the machine and the method."""
    here = results.surroundings
    memory = f"{here['memory_mib'] / 1024:.1f} GiB"
    disk = f"{here['file_system']}, fdatasync of 256 bytes {results.floor.in_place:.3f} ms"
    machine = f"{here['cpu']}, {memory}, {here['kernel']}, {disk}"
    python = f"{here['python']} with uvloop {here['uvloop']}"
    rounds = max((len(figure.samples) for figure in _cycles(results)), default=0)
    beside = f", beside {results.versions[BESIDE]}" if BESIDE in results.versions else ""
    yield f"Three nodes and the load generator on one machine of {here['cores']} cores ({machine};"
    yield f"{python}), every system syncing to disk{beside}; medians of {rounds} interleaved"
    yield "repetitions, times of the whole cycle. Measured by `python3 -m bench`:"


def cycles(results: Results) -> Grid:
    """Return a row per node role and connection count. Raise ValueError if one is missing."""
    rows = []
    for where in ("leader", "follower"):
        for callers in CALLERS:
            ours = results.find("locks", f"{where}, {callers}", OURS)
            if ours is None:
                raise ValueError("this run has no lock cycles of raftcoord: --only locks,failover")
            theirs = results.find("locks", ours.case, BESIDE)
            found = ratio(ours, theirs) if theirs else None
            label = f"{callers} connection{'s' if callers > 1 else ''} to {_article(where)}"
            beside = f"{number(found.median)} ×" if found else ""
            rows.append([label, *_cells(ours), *_cells(theirs), beside])
    times = ["p50", "p99"]
    heads = ["lock+unlock over HTTP", "cycles/s", *times, f"{BESIDE}: cycles/s", *times]
    return Grid([*heads, "ratio of pairs"], rows)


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
