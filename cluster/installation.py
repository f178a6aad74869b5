"""Creation of `.venv` and installation of the pins. Safe to interrupt and to run concurrently.

A file lock lets one process install while the others wait. Several pip processes install into
staging folders, whose files move into `.venv` at the end, so a failed download changes nothing.

The marker `raftcoord-partial` is written before the first change and removed after the last, so it
reveals an interrupted installation. In that case a newly created environment is recreated. An
environment that existed before keeps its other packages, and the pins are reinstalled.
"""

from __future__ import annotations

import fcntl
import importlib
import importlib.util
import json
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.environment import (
    GROUPS,
    ROOT,
    Environment,
    Pin,
    SetupError,
    canonical,
    installed,
    write_if_changed,
)
from cluster.pip_progress import SOURCE_ONLY, PipJob, ProgressBar, run_jobs

LOCK = "raftcoord-lock"
PARTIAL = "raftcoord-partial"
STAGING = "raftcoord-staging"


def install(environment: Environment, group: str) -> None:
    """Install the packages of `group`, or raise SetupError."""
    try:
        environment.folder.mkdir(parents=True, exist_ok=True)
        with _exclusive(environment.folder / LOCK):
            if environment.is_running() or not environment.complete(group):
                _install_locked(environment, group)
    except OSError as error:
        raise SetupError(f"cannot write {environment.folder}: {error.strerror or error}") from error
    importlib.invalidate_caches()


def _install_locked(environment: Environment, group: str) -> None:
    note = environment.folder / PARTIAL
    interrupted = note.read_text(encoding="utf-8") if note.exists() else ""
    if interrupted == "new" or not os.access(environment.python, os.X_OK):
        if environment.is_running():
            raise SetupError("the folder .venv was not finished; remove it and start again")
        environment.stamp.unlink(missing_ok=True)
        write_if_changed(note, "new")
        _clear(environment.folder)
        _make(environment)
    present = _present(environment)
    needed = environment.needed(group)
    if interrupted == "update":
        # The interrupted update may have been for another group.
        pinned = (pin for section in environment.pins.values() for pin in section)
        needed += [p for p in pinned if p.marker in present and p not in needed]
        present = {}
    missing = [pin for pin in needed if not present.get(pin.marker)]
    optional = [
        [pin for pin in section if not present.get(pin.marker) and pin not in needed]
        for section in environment.optional(group)
    ]
    if missing or any(optional):
        _add_packages(environment, missing, optional)
    note.unlink(missing_ok=True)
    covered = (name for name in GROUPS if environment.wanted(name) <= environment.wanted(group))
    stamps = environment.stamps() | {name: environment.hash_of(name) for name in covered}
    write_if_changed(environment.stamp, json.dumps(stamps, indent=1))


def _present(environment: Environment) -> dict[str, bool]:
    return installed(map(str, environment.sites))


def _add_packages(environment: Environment, required: list[Pin], optional: list[list[Pin]]) -> None:
    """Install `required`, and each list in `optional` that has wheels for this platform."""
    _ensure_pip(environment)
    staging = environment.folder / STAGING
    shutil.rmtree(staging, ignore_errors=True)
    # One pip handles one package at a time, and one build takes as long as half of the wheels.
    wheels = [pin for pin in required if pin.name not in SOURCE_ONLY]
    batches = [[pin for pin in required if pin not in wheels], wheels[::2], wheels[1::2]]
    jobs = [
        PipJob(pins, staging / str(number), optional=number >= len(batches))
        for number, pins in enumerate(batches + optional)
        if pins
    ]
    # Under PYTHONDONTWRITEBYTECODE, every start of a node would compile the project again.
    sources = (ROOT / "raftcoord", ROOT / "cluster")
    try:
        with (
            subprocess.Popen(
                [environment.python, "-m", "compileall", "-qq", *sources], stderr=subprocess.DEVNULL
            ),
            ProgressBar(sum(len(job.pins) for job in jobs)) as bar,
        ):
            run_jobs(environment.python, jobs, bar)
            _move_in(environment, [job for job in jobs if not job.failure])
    finally:
        shutil.rmtree(staging, ignore_errors=True)
    for job in jobs:
        if job.failure:
            say(f"continuing without {', '.join(map(str, job.pins))} (optional): {job.failure}")


def _move_in(environment: Environment, jobs: list[PipJob]) -> None:
    """Replace the environment's packages by the staged ones."""
    if not (note := environment.folder / PARTIAL).exists():
        write_if_changed(note, "update")
    names = {canonical(pin.name) for job in jobs for pin in job.pins}
    replaced = {
        metadata: name
        for site in environment.sites
        for metadata in site.glob("*.dist-info")
        if (name := canonical(metadata.name.partition("-")[0])) in names
    }
    if replaced:
        environment.stamp.unlink(missing_ok=True)
        for metadata in replaced:
            # pip refuses to uninstall a package whose metadata is incomplete.
            if not all((metadata / file).exists() for file in ("METADATA", "RECORD")):
                shutil.rmtree(metadata)
        _run_module(environment.python, "pip", "uninstall", "--yes", *replaced.values())
    for job in jobs:
        shutil.copytree(
            job.prefix, environment.folder, copy_function=os.replace, dirs_exist_ok=True
        )


def _make(environment: Environment) -> None:
    if not _can_make():
        _install_venv_support()
    say(f"making {environment.folder} with Python {sys.version.split()[0]}")
    _run_module(_base_python(), "venv", "--without-pip", str(environment.folder))
    _unpack_pip(environment)


def _unpack_pip(environment: Environment) -> None:
    """Unpack the pip wheel that comes with Python, if there is exactly one.

    ensurepip takes seconds, because it adds setuptools and byte-compiles all of both packages.
    """
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    wheels = list(Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled).glob("pip-*.whl"))
    if len(wheels) != 1:
        return
    with zipfile.ZipFile(wheels[0]) as wheel:
        wheel.extractall(environment.sites[0])
    command = f'#!/bin/sh\nexec {shlex.quote(str(environment.python))} -P -m pip "$@"\n'
    for name in ("pip", "pip3", f"pip3.{sys.version_info.minor}"):
        script = environment.python.with_name(name)
        write_if_changed(script, command)
        script.chmod(0o755)


def _run_module(python: Path | str, module: str, *arguments: str) -> None:
    command = [python, "-I", "-m", module, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, close_fds=False, check=False)
    if done.returncode != 0:
        lines = (done.stdout + done.stderr).strip().splitlines() or ["it gave no reason"]
        raise SetupError(f"python -m {module} failed: {lines[-1]}; remove .venv and start again")


def _can_make() -> bool:
    return all(importlib.util.find_spec(name) for name in ("venv", "ensurepip"))


def _install_venv_support() -> None:
    """Install Debian's separate venv package if running as root; otherwise raise with advice."""
    package = f"python{sys.version_info.major}.{sys.version_info.minor}-venv"
    apt = shutil.which("apt-get")
    of_system = os.path.realpath(sys.executable).startswith("/usr/bin/")
    if apt and of_system and os.geteuid() == 0:
        say(f"this Python has no ensurepip; installing the package {package}")
        quiet = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        order = [apt, "install", "-y", "-q", "--no-install-recommends", package]
        for command in (order, [apt, "update", "-q"], order):
            subprocess.run(command, env=quiet, capture_output=True, check=False)
            importlib.invalidate_caches()
            if _can_make():
                return
    if apt:
        raise SetupError(
            f"this Python lacks ensurepip, which venv needs; `apt install {package}` brings it"
            " (python3-venv for the system's own Python)"
        )
    raise SetupError(
        "this Python lacks venv or ensurepip; install the package of your system that holds them"
        " (on Debian and Ubuntu python3-venv)"
    )


def _ensure_pip(environment: Environment) -> None:
    """Install pip if it is missing, as in environments created by other tools."""
    # Importing the command also writes its bytecode once, instead of once in each pip process.
    try:
        _run_module(environment.python, "pip", "install", "--help")
    except SetupError:
        _run_module(environment.python, "ensurepip", "--default-pip")


def _base_python() -> str:
    """Return the base interpreter, so that the new venv does not depend on another venv."""
    return getattr(sys, "_base_executable", None) or sys.executable


def _clear(folder: Path) -> None:
    for entry in folder.iterdir():
        if entry.name in (LOCK, PARTIAL):
            continue
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()


@contextmanager
def _exclusive(file: Path) -> Iterator[None]:
    with file.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("another process installs the packages; waiting for it")
            fcntl.flock(lock, fcntl.LOCK_EX)
        # If this process is killed, its children hold the lock until they stop writing.
        os.set_inheritable(lock.fileno(), True)
        yield


def say(line: str) -> None:
    """Print progress to stderr, because stdout belongs to the command that follows."""
    print(line, file=sys.stderr, flush=True)
