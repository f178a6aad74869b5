"""Soak test for memory leaks and spurious elections: `python3 -m bench.soak`.

Clients run a mix of operations against three nodes at full speed and leave no state behind, so
growth after the warm-up is a leak. Each minute, the nodes' memory and the leader's term are saved
to a file. `--report PAGE FILE.json` writes that file's figures into a page.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from time import monotonic

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

import msgspec
from msgspec import Struct, field

from bench.folders import DATA, data_folder
from bench.machine_info import describe
from bench.report.line_chart import line_chart
from bench.report.pages import markdown, put
from bench.report.tables import Grid, number
from bench.report.terminal import console, table
from bench.scenarios.loads import Operation
from bench.scenarios.scenario import Plan
from bench.stats import median
from bench.systems.nodes import System, fetch_json, running
from bench.systems.processes import BenchError
from bench.systems.raftcoord import Raftcoord

OPERATIONS = (
    Operation("lock", 64),
    Operation("settled", 64),
    Operation("lock", 64, client=True),
    Operation("session", 64, "follower"),
    Operation("queue", 64),
    Operation("lock", 256, "follower"),
)
"""Operations that alternate every tenth of a minute."""
WARM = 10
"""Minutes of warm-up, after which memory should be stable."""
GROWTH = 0.05
"""Largest allowed growth after the warm-up. The noise is smaller."""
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
    """

    resident: dict[str, float]
    done: int
    longest: float
    term: int
    errors: dict[str, int] = field(default_factory=dict)


class Soak(Struct):
    """A saved run. `surroundings` describes the machine, and `began` is the first term."""

    surroundings: dict[str, object]
    began: int
    minutes: list[Minute] = field(default_factory=list)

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


def run(system: System, minutes: int, done: Callable[[Soak], None], length: float = 60.0) -> Soak:
    """Put load on a running system, and call `done` after each "minute" of `length` seconds."""
    found = Soak(describe(system.folder), _term(system))
    begun, turn = monotonic(), 0
    plan = Plan(seconds=length / 10)
    while len(found.minutes) < minutes:
        ends, count, longest = begun + (len(found.minutes) + 1) * length, 0.0, 0.0
        errors: dict[str, int] = {}
        while not count or monotonic() < ends:
            sample = OPERATIONS[turn % len(OPERATIONS)].measure(plan, system, turn)
            count += sample.value * plan.seconds
            longest = max(longest, sample.longest or 0.0)
            for reason, times in sample.errors.items():
                errors[reason] = errors.get(reason, 0) + times
            turn += 1
        resident = {node.child.name: node.child.resident() for node in system.nodes}
        found.minutes.append(Minute(resident, round(count), longest, _term(system), errors))
        done(found)
    return found


def _term(system: System) -> int:
    leader, _ = system.roles()
    status = fetch_json("GET", leader.port, "/v1/status")
    if status is None:
        raise BenchError(f"{leader.child.name} does not report its term")
    return int(status["term"])


def sentence(found: Soak) -> str:
    """Summarize the run in one sentence."""
    done = sum(minute.done for minute in found.minutes)
    grown = found.growth()
    most = "" if grown is None else f", and no node grew by more than {max(*grown.values(), 0):.1%}"
    machine = f"{found.surroundings['cpu']}, {found.surroundings['cores']} cores"
    return (
        f"{len(found.minutes)} minutes on {machine}: {done:,} operations,"
        f" {found.elections} elections"
        f"{most}{'' if grown is None else f' after the first {WARM} minutes'}."
    )


def grid(found: Soak) -> Grid:
    """Return a table of evenly spaced minutes, including the first and the last."""
    nodes = list(found.minutes[0].resident)
    every = -(-len(found.minutes) // ROWS)
    rows = [
        [
            str(at),
            *(number(minute.resident[node]) for node in nodes),
            f"{minute.done:,}",
            number(minute.longest),
        ]
        for at, minute in enumerate(found.minutes, 1)
        if at == 1 or at % every == 0 or at == len(found.minutes)
    ]
    heads = ["minute", *(f"{node}, MiB" for node in nodes), "operations", "longest, ms"]
    return Grid(heads, rows)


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
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--json", type=Path, default=DATA / "soak.json", metavar="FILE")
    parser.add_argument("--report", type=Path, metavar="PAGE", help="write it into a page")
    options = parser.parse_args(argv)

    def say(found: Soak) -> None:
        options.json.write_bytes(msgspec.json.encode(found))
        last = found.minutes[-1]
        sizes = ", ".join(f"{node} {number(size)} MiB" for node, size in last.resident.items())
        words = f"minute {len(found.minutes)}: {sizes}; {last.done:,} operations, term {last.term}"
        print(f"bench: {words}", file=sys.stderr, flush=True)

    try:
        if options.file:
            found = _read(options.file)
        else:
            with data_folder(DATA) as folder:
                system = Raftcoord(folder / "raftcoord")
                with running([system]):
                    found = run(system, max(1, options.minutes), say)
        if options.report:
            _page(found, options.report)
        else:
            table("three nodes under load", grid(found), 0, console())
            print(sentence(found))
    except (BenchError, OSError, ValueError) as error:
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
