"""A PostgreSQL server with its default settings, which sync each commit."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench.errors import BenchError
from bench.systems.nodes import HOST
from cluster.harness.child import Child
from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port

USER: Final = "postgres"
"""The superuser. If the benchmark runs as root, also the server's user, since it refuses root."""


class Server(NamedTuple):
    """A running server. `url` lacks the name of a database."""

    url: str
    port: int
    pid: int


def programs() -> Path | None:
    """Return the folder of PostgreSQL's programs, or None if it is not installed."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    program = debian[-1] if debian else shutil.which("postgres")
    return None if program is None else Path(program).resolve().parent


def _required_programs() -> Path:
    found = programs()
    if found is None:
        raise BenchError("this benchmark needs PostgreSQL: apt-get install postgresql")
    return found


def version() -> str:
    """Return the server's version, such as "15.8". Raises BenchError if it is not installed."""
    # The output begins with "postgres (PostgreSQL) 15.8".
    output = subprocess.check_output([_required_programs() / "postgres", "--version"], text=True)
    return output.split()[2]


@contextmanager
def serving(folder: Path, *settings: str) -> Iterator[Server]:
    """Run a new server with its data below `folder`, and settings as `name=value`.

    Raises BenchError.
    """
    found = _required_programs()
    data = folder / "postgres"
    data.mkdir()
    as_user: list[str] = []
    if os.geteuid() == 0:
        folder.chmod(0o711)
        shutil.chown(data, USER, USER)
        ids = f"--reuid={USER}", f"--regid={USER}", "--clear-groups"
        as_user = ["setpriv", *ids, "--pdeathsig=keep"]
    initdb = [*as_user, str(found / "initdb"), "-D", str(data), "-A", "trust", "-U", USER, "-N"]
    done = subprocess.run(initdb, cwd=data, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchError(f"initdb failed; try another --data: {done.stderr.strip()}")
    port = str(free_port(1))
    options = "-D", str(data), "-h", HOST, "-p", port, "-k", "", *(f"--{each}" for each in settings)
    command = [*as_user, str(found / "postgres"), *options]
    child = Child("postgres", command, folder / "postgres.log", data)

    def is_ready() -> bool:
        if not child.alive:
            raise BenchError(child.describe_exit())
        return subprocess.call([found / "pg_isready", "-q", "-h", HOST, "-p", port]) == 0

    child.start()
    try:
        wait_for(is_ready, "PostgreSQL")
        assert child.pid is not None
        yield Server(f"postgresql+psycopg://{USER}@{HOST}:{port}", port=int(port), pid=child.pid)
    finally:
        child.stop()
