"""MySQL for tests, in a temporary folder and behind a Unix socket."""

import getpass
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.cluster.harness import wait_for
from tests.contrib.environment import uv


@contextmanager
def running_mysql(setup: str, *packages: str) -> Iterator[str]:
    """Run MySQL, and yield the path of its socket.

    Args:
        setup: SQL statements to execute first, one per line.
        packages: Python packages to make importable, besides PyMySQL.
    """
    run = partial(subprocess.run, check=True, timeout=600)
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        program = shutil.which("mysqld")
        if program is None:
            if not shutil.which("micromamba"):
                pytest.skip("there is neither mysqld nor micromamba to install it")
            create = ["micromamba", "create", "-y", "-q", "-p", f"{folder}/mysql"]
            run([*create, "-c", "conda-forge", "mysql-server=9.6.0"])
            program = f"{folder}/mysql/bin/mysqld"
        target = "--python", sys.executable, "--target", f"{folder}/python"
        uv("pip", "install", "--no-deps", *target, "pymysql", *packages)
        patch.syspath_prepend(f"{folder}/python")
        schema, socket = Path(folder, "schema.sql"), Path(folder, "socket")
        schema.write_text(setup)
        mysqld = [program, "--no-defaults", f"--user={getpass.getuser()}", "-h", f"{folder}/data"]
        run([*mysqld, "--initialize-insecure", f"--init-file={schema}"])
        options = ["--skip-networking", "--mysqlx=OFF", f"--socket={socket}"]
        with subprocess.Popen([*mysqld, *options]) as server:
            try:
                wait_for(socket.exists, "MySQL", 120)
                yield str(socket)
            finally:
                server.kill()
