"""Recording the bytecodes and round trips, and checking the checkout against a record."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import msgspec

from bench.cost import round_trips
from bench.errors import BenchError
from cluster.environment import ROOT

RECORDED = Path(__file__).with_name("recorded.json")
PYTHON = f"{platform.python_implementation()} {sys.version_info.major}.{sys.version_info.minor}"
TOLERANCE = 0.01
SHOWN = 10
"""Largest number of functions to name for a case."""

Counts = dict[str, dict[str, float]]
"""Bytecodes per request, by case and function."""


class Record(msgspec.Struct):
    """The baseline.

    Attributes:
        python: the interpreter that executed the bytecodes.
        round_trips: those to PostgreSQL, by call.
    """

    python: str
    cases: Counts
    round_trips: dict[str, int] = msgspec.field(default_factory=dict)


class OtherPython(BenchError):
    """The record is from an interpreter with other bytecodes."""


def count(*cases: str) -> Counts:
    """Count these cases, or all without arguments. Raises BenchError."""
    done = subprocess.run(
        [sys.executable, "-m", "bench.cost.cases", *cases],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0", "PYTHONOPTIMIZE": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise BenchError(f"counting bytecodes failed:\n{done.stderr}")
    return msgspec.json.decode(done.stdout, type=Counts)


def _count_round_trips() -> dict[str, int]:
    """Return the round trips of each call. Without PostgreSQL, say so and return none."""
    if missing := round_trips.missing():
        print(f"SQL round trips are NOT COUNTED, because {missing}")
        return {}
    return round_trips.count()


def read(file: Path) -> Record:
    """Return a record. Raises BenchError or OSError."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Record)
    except msgspec.DecodeError as error:
        raise BenchError(f"{file} was not written by --record-cost: {error}") from error


def record(file: Path) -> None:
    """Count all cases, print their totals, and write the record.

    Without PostgreSQL, the file keeps the round trips that it has.
    """
    cases = count()
    for case, functions in cases.items():
        print(_total(case, functions))
    trips = _count_round_trips()
    for call, now in trips.items():
        print(_trips(call, now))
    if not trips:
        with suppress(BenchError, FileNotFoundError):
            trips = read(file).round_trips
    encoded = msgspec.json.encode(Record(PYTHON, cases, trips))
    file.write_bytes(encoded.replace(b"},", b"},\n") + b"\n")


def check(file: Path) -> int:
    """Print each case's change. Return 1 if one is too large or not recorded. Raises BenchError."""
    recorded = read(file)
    if recorded.python != PYTHON:
        raise OtherPython(
            f"{file} has the bytecodes of {recorded.python}, but this is {PYTHON}. Use "
            f"{recorded.python}, or run --record-cost FILE before a change and --cost FILE after it"
        )
    passed = [_compare(case, recorded.cases.get(case), now) for case, now in count().items()]
    for call, trips in _count_round_trips().items():
        passed.append(_compare_trips(call, recorded.round_trips.get(call), trips))
    if all(passed):
        return 0
    print(f"To accept these counts: python3 -m bench --record-cost {file}")
    return 1


def _total(case: str, functions: dict[str, float]) -> str:
    return f"{case:<16}{sum(functions.values()):8,.0f} bytecodes"


def _compare(case: str, before: dict[str, float] | None, now: dict[str, float]) -> bool:
    """Print a case's change, and return whether it is within the tolerance."""
    if not before:
        print(f"{_total(case, now)}  NOT RECORDED")
        return False
    change = sum(now.values()) / sum(before.values()) - 1
    print(f"{_total(case, now)} {change:+8.2%}")
    if change <= TOLERANCE:
        return True
    print(f"  TOO MUCH: the limit is {TOLERANCE:+.0%}. These functions grew most:")
    growth = sorted(((now[name] - before.get(name, 0), name) for name in now), reverse=True)
    for more, name in growth[:SHOWN]:
        if more > 0:
            print(f"  {more:+10,.1f}  {name}")
    return False


def _trips(call: str, now: int) -> str:
    return f"{call:<32}{now:4} SQL round trips"


def _compare_trips(call: str, before: int | None, now: int) -> bool:
    """Print a call's change, and return whether it needs no more round trips than recorded."""
    if before is None:
        print(f"{_trips(call, now)}  NOT RECORDED")
        return False
    print(f"{_trips(call, now)} {now - before:+4}{'  TOO MANY' if now > before else ''}")
    return now <= before
