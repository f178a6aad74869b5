"""The same log gives the same bytes under any hash seed and on every installed Python.

Interpreters are taken from RAFTCOORD_PYTHONS (colon-separated paths), pyenv, and `python3.X` on the
search path. Missing packages are installed into pytest's cache; if that fails, the test is skipped.
"""

import os
import shutil
import subprocess
import sys
from functools import cache
from importlib.metadata import version
from pathlib import Path

import pytest

from raftcoord.machine import Machine
from tests.machine.logs import Entry, make

ROOT = Path(__file__).parents[3]
SEEDS = (11, 12, 13)
LENGTH = 500
PACKAGES = ("msgspec", "xxhash")

PROGRAM = """
import sys
from raftcoord.machine import Machine
for line in sys.stdin:
    machine = Machine()
    for text in line.split():
        index, term, time, payload = text.split(",")
        machine.apply(int(index), int(term), int(time), bytes.fromhex(payload))
    print(machine.digest(), b"".join(machine.pack()).hex())
"""


@cache
def logs() -> tuple[tuple[Entry, ...], ...]:
    return tuple(tuple(make(seed, LENGTH)) for seed in SEEDS)


@cache
def expected() -> list[str]:
    results = []
    for log in logs():
        machine = Machine()
        for entry in log:
            machine.apply(*entry)
        assert not machine.alarms
        results.append(f"{machine.digest()} {b''.join(machine.pack()).hex()}")
    return results


def states_under(python: str, hash_seed: str, packages: str = "") -> list[str]:
    lines = [
        " ".join(f"{index},{term},{time},{payload.hex()}" for index, term, time, payload in log)
        for log in logs()
    ]
    path = os.pathsep.join(part for part in (str(ROOT), packages) if part)
    finished = subprocess.run(
        [python, "-c", PROGRAM],
        input="\n".join(lines) + "\n",
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": path},
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    return finished.stdout.splitlines()


def candidates(minor: int) -> list[str]:
    """Return possible paths of Python 3.minor, the most likely first."""
    named = [sys.executable]
    named += [path for path in os.environ.get("RAFTCOORD_PYTHONS", "").split(":") if path]
    pyenv = Path.home() / ".pyenv" / "versions"
    named += map(str, sorted(pyenv.glob(f"3.{minor}.*/bin/python")))
    found = shutil.which(f"python3.{minor}")
    return [*named, found] if found else named


def problem_of(python: str, minor: int) -> str | None:
    """Return why the interpreter cannot be used for this version, or None."""
    code = f"import sys; print(sys.version_info[1]); import {', '.join(PACKAGES)}"
    tried = subprocess.run(
        [python, "-c", code],
        env={**os.environ, "PYTHONPATH": packages(minor)},
        capture_output=True,
        text=True,
        timeout=60,
    )
    if tried.stdout.strip() != str(minor):
        return "is another version"
    return (tried.stderr.splitlines() or ["does not run"])[-1] if tried.returncode else None


def packages(minor: int) -> str:
    """Return the package folder for another Python version."""
    return str(ROOT / ".pytest_cache" / "pythons" / f"3.{minor}")


def install(python: str, minor: int) -> None:
    """Try to install the package versions that this interpreter uses."""
    wanted = [f"{package}=={version(package)}" for package in PACKAGES]
    command = [python, "-m", "pip", "install", "-q", "--upgrade", "--target", packages(minor)]
    command += wanted
    subprocess.run(command, capture_output=True, timeout=120, check=False)


@pytest.mark.parametrize("hash_seed", ["0", "1", "4242"])
def test_hash_seeds_do_not_matter(hash_seed: str) -> None:
    assert states_under(sys.executable, hash_seed) == expected()


@pytest.mark.slow
@pytest.mark.parametrize("minor", [11, 12, 13, 14, 15])
def test_other_pythons_agree(minor: int) -> None:
    problems = []
    for python in candidates(minor):
        problem = problem_of(python, minor)
        if problem is not None and "No module named" in problem:
            install(python, minor)
            problem = problem_of(python, minor)
        if problem is None:
            assert states_under(python, "7", packages(minor)) == expected()
            return
        problems.append(f"{python}: {problem}")
    pytest.skip("; ".join(problems) or f"no Python 3.{minor} is present")
