"""The environments of Patroni and of OpenStack's clients, and a cluster for them."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.contrib.etcd.nodes import EtcdNodes, etcd_nodes
from tests.contrib.etcd.packages import Packages
from tests.contrib.harness.servers import USER, as_server_user, programs

PATRONI = ("patroni[etcd3]", "psycopg[binary]", "pytest")
OPENSTACK = ("etcd3gw", "tooz[etcd3gw,redis,memcached,ipc]", "oslotest", "pytest")
"""The tests of tooz import its other drivers, so they need those extras."""


def _python_for_postgres() -> str:
    """Return an interpreter that PostgreSQL's user can run: ours may be in root's home."""
    if not os.geteuid() and USER not in {user.pw_name for user in pwd.getpwall()}:
        pytest.skip(f"there is no user {USER}, and PostgreSQL does not run as root")
    candidates = (os.path.realpath(sys.executable), "/usr/bin/python3", "/usr/local/bin/python3")
    for python in candidates:
        with suppress(OSError, subprocess.CalledProcessError):
            check = [
                python,
                "-I",
                "-c",
                "import ssl, sys; assert sys.version_info >= (3, 11)",
            ]
            subprocess.run(check, check=True, capture_output=True, cwd="/", **as_server_user())
            return python
    pytest.skip(f"the user {USER} finds no Python 3.11 or later among {', '.join(candidates)}")


@pytest.fixture(scope="package")
def patroni() -> Iterator[Packages]:
    """Provide Patroni outside pytest's temporary folder, which other users cannot enter."""
    programs()  # Debian's package also creates the user
    python = _python_for_postgres()
    with tempfile.TemporaryDirectory(prefix="patroni-") as folder:
        Path(folder).chmod(0o755)
        made = Packages(Path(folder), *PATRONI, python=python)
        # PostgreSQL's user cannot store bytecode there, and would compile it at each start.
        made.run("-c", "import patroni.api, patroni.dcs.etcd3, patroni.ha, psycopg")
        yield made


@pytest.fixture(scope="package")
def openstack(tmp_path_factory: pytest.TempPathFactory) -> Packages:
    """Provide etcd3gw and tooz, with the packages that their tests need."""
    return Packages(tmp_path_factory.mktemp("openstack"), *OPENSTACK)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[EtcdNodes]:
    with etcd_nodes(tmp_path) as made:
        yield made
