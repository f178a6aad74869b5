"""Soak test for hidden ceilings, memory leaks and spurious elections: `python3 -m bench.soak`.

Three nodes with default settings start with the steady state of a production mix, and then serve
that mix: 1,000 writes with an Idempotency-Key, 10 slots and 150 sagas per second. Records expire as
fast as they arrive, so growth after the warm-up is a leak. The test fails on growth, on an election
and on any rejected request. Each minute's figures are saved to a file, which
`--report PAGE FILE.json` writes into the section `<!-- bench: soak -->` of a page.

The peak is the highest memory of a node together with its snapshot's child process. Two cores
cannot drive the whole mix; `--only` runs its parts one after another.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

import msgspec
from msgspec import Struct, field

from bench.errors import BenchError
from bench.folders import DATA, data_folder
from bench.load.participants import participants
from bench.machine_info import describe
from bench.report.line_chart import line_chart
from bench.report.pages import markdown, put
from bench.report.tables import Grid, number
from bench.report.terminal import console, table
from bench.scenarios.steady.mix import KINDS, RATES, Kind
from bench.scenarios.steady.preload import PreloadedRaftcoord
from bench.scenarios.steady.traffic import OVERDUE, Traffic
from bench.stats import median
from bench.systems.nodes import HOST, Node, System, fetch_json, running
from raftcoord.local.errors import ClusterError

SAMPLING = 0.5
"""Seconds between two measurements of the memory."""
WARM = 10
"""Minutes of warm-up, after which memory should be stable."""
GROWTH = 0.10
"""Largest allowed growth after the warm-up. The preloaded dicts of sagas double once, when 160,000
records have been replaced after 18 minutes, which adds 6 %."""
ROWS = 12
"""Approximate number of table rows."""


class Minute(Struct, frozen=True):
    """Measurements at the end of one minute.

    Attributes:
        resident: memory of each node in MiB.
        done: number of operations.
        longest: the longest operation in milliseconds.
        term: the leader's term.
        errors: count for each reason.
        peak: the highest memory of any node together with its snapshot's child process, in MiB.
        cores: processor time of all nodes without those children, per second.
    """

    resident: dict[str, float]
    done: int
    longest: float
    term: int
    errors: dict[str, int] = field(default_factory=dict)
    peak: float = 0.0
    cores: float = 0.0


class Soak(Struct):
    """A saved run.

    Attributes:
        surroundings: describes the machine.
        began: the first term.
        records: number of preloaded records of each kind.
        kinds: the parts of the mix that ran.
    """

    surroundings: dict[str, object]
    began: int
    minutes: list[Minute] = field(default_factory=list)
    records: dict[str, int] = field(default_factory=dict)
    kinds: tuple[Kind, ...] = KINDS

    @property
    def elections(self) -> int:
        """Return the number of terms that began during the run."""
        return self.minutes[-1].term - self.began

    def growth(self) -> dict[str, float] | None:
        """Return each node's relative growth after the warm-up, or None if the run was too short.

        Compares the medians of up to ten minutes after the warm-up and at the end.
        """
        behind = self.minutes[WARM:]
        some = min(10, len(behind) // 2)
        if not some:
            return None
        return {
            node: median([minute.resident[node] for minute in behind[-some:]])
            / median([minute.resident[node] for minute in behind[:some]])
            - 1
            for node in behind[0].resident
        }

    def faults(self) -> Iterator[str]:
        """Yield a message for each failed condition."""
        for node, share in (self.growth() or {}).items():
            if share > GROWTH:
                yield f"{node} grew by {share:.0%}"
        if self.elections:
            yield f"elections without a node failure: {self.elections}"
        errors: dict[str, int] = {}
        for minute in self.minutes:
            for reason, times in minute.errors.items():
                errors[reason] = errors.get(reason, 0) + times
        for reason, times in errors.items():
            yield f"{times} × {reason}"


async def run(
    system: PreloadedRaftcoord,
    minutes: int,
    done: Callable[[Soak], None],
    *,
    kinds: tuple[Kind, ...] = KINDS,
    length: float = 60.0,
) -> Soak:
    """Put load on a running system, and call `done` after each "minute" of `length` seconds."""
    found = Soak(describe(system.folder), _term(system), [], system.records, kinds)
    async with participants(HOST) as urls:
        traffic = Traffic(urls, kinds, system.scale)
        try:
            await traffic.connect([node.port for node in system.nodes])
            for _ in range(minutes):
                found.minutes.append(await _minute(system, traffic, length))
                done(found)
        finally:
            traffic.close()
    return found


async def _minute(system: PreloadedRaftcoord, traffic: Traffic, length: float) -> Minute:
    peak, before = 0.0, system.cpu_seconds()
    sending = asyncio.create_task(traffic.run(length))
    while not sending.done():
        peak = max(peak, *(node.child.resident_with_children() for node in system.nodes))
        await asyncio.wait([sending], timeout=SAMPLING)
    sending.result()
    limit = max(round(RATES["sagas"] * system.scale * OVERDUE), 1)
    unfinished = _get(system.nodes[0], f"/v1/transactions?state=open&limit={min(limit, 1_000)}")
    if unfinished["next"] is not None:
        traffic.fail("sagas: the leader has fallen behind with their steps")
    return Minute(
        {node.child.name: node.child.resident() for node in system.nodes},
        traffic.done.total(),
        traffic.longest * 1000,
        _term(system),
        dict(traffic.errors),
        peak,
        (system.cpu_seconds() - before) / length,
    )


def _term(system: System) -> int:
    return max(int(_get(node, "/v1/status")["term"]) for node in system.nodes)


def _get(node: Node, path: str) -> Any:
    response = fetch_json("GET", node.port, path, timeout=OVERDUE)
    if response is None:
        raise BenchError(f"{node.child.name} does not respond to {path}")
    return response


def sentence(found: Soak) -> str:
    """Summarize the run."""
    done = sum(minute.done for minute in found.minutes)
    grown = found.growth()
    growth = (
        ""
        if grown is None
        else f", and no node's median size grew by more than {max(*grown.values(), 0):.1%}"
        f" after the first {WARM} minutes"
    )
    machine = f"{found.surroundings['cpu']}, {found.surroundings['cores']} cores"
    errors = sum(sum(minute.errors.values()) for minute in found.minutes)
    preloaded = ", ".join(f"{count:,} {kind}" for kind, count in found.records.items())
    return (
        f"{len(found.minutes)} minutes on {machine}: {done:,} operations, {errors:,} errors,"
        f" {found.elections} elections{growth}."
        f" Requests: {', '.join(found.kinds)}."
        f" Preloaded: {preloaded or 'nothing'}. A node and its snapshot's child process took at"
        f" most {max(minute.peak for minute in found.minutes):,.0f} MiB together."
    )


def grid(found: Soak) -> Grid:
    """Return a table of evenly spaced minutes, including the first and the last."""
    nodes = list(found.minutes[0].resident)
    every = -(-len(found.minutes) // ROWS)
    rows = [
        [
            str(at),
            *(number(minute.resident[node]) for node in nodes),
            number(minute.peak),
            f"{minute.done:,}",
            number(minute.longest),
        ]
        for at, minute in enumerate(found.minutes, 1)
        if at == 1 or at % every == 0 or at == len(found.minutes)
    ]
    heads = ["minute", *(f"{node}, MiB" for node in nodes), "peak, MiB"]
    return Grid([*heads, "operations", "longest, ms"], rows)


def _page(found: Soak, page: Path) -> None:
    plots = page.with_suffix("")
    plots.mkdir(exist_ok=True)
    sizes = {
        node: [minute.resident[node] for minute in found.minutes]
        for node in found.minutes[0].resident
    }
    title = "resident size of each node, MiB, minute by minute"
    (plots / "soak.svg").write_text(line_chart(title, sizes), encoding="utf-8")
    text = [
        sentence(found),
        "",
        f"![{title}]({plots.name}/soak.svg)",
        "",
        *markdown(grid(found), 0),
    ]
    put(page, lambda name: text if name == "soak" else None)


def _read(file: Path) -> Soak:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Soak)
    except msgspec.DecodeError as error:
        raise ValueError(f"{file} is not a result of `python3 -m bench.soak`: {error}") from error


def main(argv: Sequence[str]) -> int:
    """Run the command. Return 0 on success, 1 on failure, 130 if interrupted."""
    parser = argparse.ArgumentParser(prog="python3 -m bench.soak", description=__doc__)
    parser.add_argument("file", nargs="?", type=Path, help="an earlier run, instead of a new one")
    parser.add_argument("--minutes", type=int, default=30, help="length of the load")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for all rates")
    parser.add_argument(
        "--only", nargs="+", choices=KINDS, default=KINDS, help="send only these parts of the mix"
    )
    parser.add_argument("--json", type=Path, default=DATA / "soak.json", metavar="FILE")
    parser.add_argument("--report", type=Path, metavar="PAGE", help="write it into a page")
    options = parser.parse_args(argv)

    def say(found: Soak) -> None:
        options.json.write_bytes(msgspec.json.encode(found))
        last = found.minutes[-1]
        sizes = ", ".join(f"{node} {number(size)} MiB" for node, size in last.resident.items())
        words = (
            f"minute {len(found.minutes)}: {sizes}, peak {number(last.peak)} MiB;"
            f" {last.done:,} operations, {sum(last.errors.values()):,} errors,"
            f" {last.cores:.2f} cores, term {last.term}"
        )
        print(f"bench: {words}", file=sys.stderr, flush=True)

    try:
        if options.file:
            found = _read(options.file)
        else:
            with data_folder(DATA) as folder:
                system = PreloadedRaftcoord(folder / "raftcoord", options.scale)
                print("bench: preloading the steady state takes minutes", file=sys.stderr)
                with running([system]):
                    minutes = max(1, options.minutes)
                    found = asyncio.run(run(system, minutes, say, kinds=tuple(options.only)))
        if options.report:
            _page(found, options.report)
        else:
            table("three nodes under load", grid(found), 0, console())
            print(sentence(found))
    except (ClusterError, OSError, ValueError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    faults = list(found.faults())
    for fault in faults:
        print(f"bench: {fault}", file=sys.stderr)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
