"""Creation of `.venv` and installation of the pins. Safe to interrupt and to run concurrently.

A file lock lets one process install while the others wait. The file `raftcoord-partial` names the
work in progress: the word "new" while the environment is created, and the packages while pip runs.
If the file outlives its process, the next installation repeats that work.
"""

from __future__ import annotations

import fcntl
import importlib
import importlib.util
import json
import os
import re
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
    installed,
    marker_of,
    write_if_changed,
)

LOCK = "raftcoord-lock"
PARTIAL = "raftcoord-partial"
COMPILED_ON_IMPORT = ("tests",)
"""Groups that pip does not byte-compile. The tests import a small part of their packages, and
cache its bytecode even under PYTHONDONTWRITEBYTECODE."""

_NO_NETWORK = re.compile(
    r"NewConnectionError|name resolution|Network is unreachable|Connection refused"
    r"|ConnectTimeout|timed out|ProxyError|nodename nor servname|No route to host",
    re.IGNORECASE,
)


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
    unfinished = note.read_text(encoding="utf-8").split() if note.exists() else []
    if unfinished == ["new"] or not os.access(environment.python, os.X_OK):
        if environment.is_running():
            raise SetupError("the folder .venv was not finished; remove it and start again")
        environment.stamp.unlink(missing_ok=True)
        write_if_changed(note, "new")
        _clear(environment.folder)
        _make(environment)
    _remove_metadata(environment, unfinished)

    present = installed(map(str, environment.sites))
    required, *optional = (
        [pin for pin in section if not present.get(pin.marker)]
        for section in (environment.needed(group), *environment.optional(group))
    )
    if missing := [pin.marker for section in (required, *optional) for pin in section]:
        environment.stamp.unlink(missing_ok=True)
        write_if_changed(note, "\n".join(missing))
        _remove_metadata(environment, missing)
        say(f"installing {len(missing)} package{'s' * (len(missing) != 1)}")
        try:
            _add_packages(
                environment, group, required, [section for section in optional if section]
            )
        except SetupError:
            # The next start reinstalls every listed package. List only those that pip has
            # written, so that a package that the user now installs by hand is kept.
            touched = installed(map(str, environment.sites)).keys() & missing
            write_if_changed(note, "\n".join(sorted(touched)))
            raise
    note.unlink(missing_ok=True)
    covered = (name for name in GROUPS if environment.wanted(name) <= environment.wanted(group))
    stamps = environment.stamps() | {name: environment.hash_of(name) for name in covered}
    write_if_changed(environment.stamp, json.dumps(stamps, indent=1))


def _remove_metadata(environment: Environment, markers: list[str]) -> None:
    """Remove the metadata of damaged packages, so that pip installs them again."""
    for site in environment.sites:
        for metadata in site.glob("*.dist-info"):
            if marker_of(metadata.name) in markers:
                shutil.rmtree(metadata)


def _add_packages(
    environment: Environment, group: str, required: list[Pin], optional: list[list[Pin]]
) -> None:
    """Install `required`, and each list in `optional` that has wheels for this platform."""
    # Environments created by other tools may lack pip.
    if not any((site / "pip").exists() for site in environment.sites):
        _run_module(environment.python, "ensurepip", "--default-pip")
    # Under PYTHONDONTWRITEBYTECODE, every start of a node would compile the project again.
    sources = (ROOT / "raftcoord", ROOT / "cluster")
    with subprocess.Popen(
        [environment.python, "-m", "compileall", "-qq", *sources], stderr=subprocess.DEVNULL
    ):
        try:
            _pip_install(environment, group, required, [pin for pins in optional for pin in pins])
        except SetupError:
            if not optional:
                raise
            _install_separately(environment, group, required, optional)


def _install_separately(
    environment: Environment, group: str, required: list[Pin], optional: list[list[Pin]]
) -> None:
    """Install each list with its own pip call, and skip the optional ones that fail."""
    if required:
        _pip_install(environment, group, required, [])
    for pins in optional:
        try:
            _pip_install(environment, group, [], pins)
        except SetupError as error:
            _remove_metadata(environment, [pin.marker for pin in pins])
            say(f"continuing without {', '.join(map(str, pins))} (optional): {error}")


def _pip_install(
    environment: Environment, group: str, pins: list[Pin], wheels_only: list[Pin]
) -> None:
    """Install both lists with one pip call, or raise SetupError with the cause."""
    # The pins list every package, so pip must not resolve dependencies.
    command = [
        *(str(environment.python), "-I", "-m", "pip", "install", "--no-deps", "--no-input"),
        *("--retries", "2", "--disable-pip-version-check"),
        "--no-compile" if group in COMPILED_ON_IMPORT else "--compile",
        *(f"--only-binary={pin.name}" for pin in wheels_only),
        *map(str, pins + wheels_only),
    ]
    settings = {
        # A user's setting must not send the packages elsewhere.
        "PIP_USER": "0",
        # PySyncObj has no wheel. Compile only the modules of setuptools that its build imports.
        "PIP_COMPILE": "0",
        "PYTHONDONTWRITEBYTECODE": "",
    }
    done = subprocess.run(
        command,
        env=os.environ | settings,
        capture_output=True,
        text=True,
        errors="replace",
        close_fds=False,
        check=False,
    )
    if done.returncode != 0:
        raise SetupError(_cause(done.stderr))


def _cause(output: str) -> str:
    """Return one sentence for the error output of pip."""
    if _NO_NETWORK.search(output):
        return (
            "the package index cannot be reached; with a network (or an index or wheels that pip"
            " is configured for) start the same command again"
        )
    lines = output.strip().splitlines() or ["it gave no reason"]
    errors = [line for line in lines if line.lower().startswith("error:")] or lines
    return f"pip could not install the packages: {errors[-1].removeprefix('ERROR: ')}"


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
