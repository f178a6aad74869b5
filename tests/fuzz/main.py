"""`python3 -m tests.fuzz`: fuzz each target for some minutes.

If atheris is installed (`pip install atheris`), fuzzing is coverage-guided. Otherwise hypothesis
generates the inputs, a few hundred times more slowly. A failing input is printed or saved to a
file, and the exit status is 1.
"""

import argparse
import re
import resource
import subprocess
import sys
import time
from importlib.util import find_spec

from hypothesis import HealthCheck, given, settings

from tests.fuzz.targets import TARGETS, Target

ROUND = 1_000
"""Inputs between two checks of the clock."""
MEMORY = 1 << 30
"""Memory limit in bytes. A target that exceeds it fails with MemoryError."""


def main(argv: list[str]) -> int:
    """Run the command. Return 0 if no input failed."""
    parser = argparse.ArgumentParser(prog="python3 -m tests.fuzz", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1, help="for each target (default: 1)")
    parser.add_argument("target", nargs="*", help=f"of {', '.join(TARGETS)} (default: all)")
    options = parser.parse_args(argv)
    for name in options.target:
        if name not in TARGETS:
            parser.error(f"there is no target {name}; there are {', '.join(TARGETS)}")
    passes = _passes if find_spec("atheris") is None else _passes_guided
    found = [name for name in options.target or TARGETS if not passes(name, options.minutes * 60)]
    if found:
        print(f"something was found in {', '.join(found)}")
    return 1 if found else 0


def _passes_guided(name: str, seconds: float) -> bool:
    began = time.monotonic()
    command = [sys.executable, "-m", "tests.fuzz.guided", name, str(int(seconds))]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    stats = dict(re.findall(r"stat::(\w+): +(\d+)", done.stderr))
    count, memory = int(stats.get("number_of_executed_units", 0)), stats.get("peak_rss_mb", "?")
    took = time.monotonic() - began
    print(f"{name:<10} {count:>11,} inputs in {took:4.0f} s, in {memory} MiB", flush=True)
    if done.returncode:
        said = [line for line in (done.stdout + done.stderr).splitlines() if line[:5] != "INFO:"]
        print("\n".join(said), file=sys.stderr, flush=True)
    return done.returncode == 0


def _passes(name: str, seconds: float) -> bool:
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY, MEMORY))
    began = time.monotonic()
    count, slowest = 0, 0.0
    failure: Exception | None = None
    while failure is None and time.monotonic() < began + seconds:
        try:
            more, longest = play(TARGETS[name], ROUND)
        except Exception as error:  # noqa: BLE001  # whatever it is, it was found
            failure = error
        else:
            count, slowest = count + more, max(slowest, longest)
    took = time.monotonic() - began
    print(
        f"{name:<10} {count:>11,} inputs in {took:4.0f} s, the slowest {slowest:.3f} s", flush=True
    )
    if failure is not None:
        notes = "\n".join(getattr(failure, "__notes__", []))
        print(f"{name}: {type(failure).__name__}: {failure}\n{notes}", file=sys.stderr, flush=True)
    return failure is None


def play(target: Target, inputs: int) -> tuple[int, float]:
    """Run up to `inputs` inputs. Return their number and the slowest one's processor seconds."""
    count, slowest = 0, 0.0

    def once(data: bytes) -> None:
        nonlocal count, slowest
        began = time.process_time()
        target.check(data)
        count, slowest = count + 1, max(slowest, time.process_time() - began)

    quietly = settings(
        max_examples=inputs, deadline=None, database=None, suppress_health_check=list(HealthCheck)
    )
    quietly(given(target.inputs)(once))()
    return count, slowest
