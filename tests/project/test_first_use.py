"""A new user's path: install from a git URL, start the cluster, take a lock, run the examples.

The tests share one environment and one cluster. Those that install further packages come last,
because these would hide a dependency that raftcoord does not declare.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import venv
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from importlib.metadata import distributions
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import CALM, run_in_process
from tests.contrib.harness import servers
from tests.project.leftovers import left_open
from tests.project.reader import DOCS, blocks, examples, on_ports, write_launcher
from tests.project.runner import ROOT

pytestmark = pytest.mark.slow
INSTALL, UPGRADE = blocks("docs/start/install.md")
START_AND_SCHEDULER, SAGA_LINES = blocks("docs/guides/examples.md")[:2]
*START, RUN_SCHEDULER = START_AND_SCHEDULER.splitlines()
INSTALL_FOR_SAGA, RUN_SAGA = SAGA_LINES.splitlines()
RUNS = sorted({RUN_SCHEDULER, *(f"python {file.name}" for file in DOCS.glob("examples/[!_]*.py"))})
"""Files that start with an underscore are modules that the programs import."""


class User:
    """A shell in a folder with the examples, with a new virtual environment activated."""

    def __init__(self, home: Path, repository: Path) -> None:
        self.folder, self.venv = home / "project", home / "venv"
        shutil.copytree(DOCS / "examples", self.folder)
        venv.create(self.venv, symlinks=True)
        # Installing pip, and compiling unused modules, would take longer than the installation.
        write_launcher(self.venv / "bin/pip", "-m", "pip", "--python", str(self.venv))
        self.port = free_port(3)
        inherited = ("PYTHON", "RAFTCOORD_", "DATABASE_URL", "CALLBACK_SECRET")
        self._environment = {
            **{key: value for key, value in os.environ.items() if not key.startswith(inherited)},
            "PATH": f"{self.venv / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "PIP_COMPILE": "0",
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "RAFTCOORD_NODES": ",".join(f"127.0.0.1:{self.port + n}" for n in range(3)),
            "URL": repository.as_uri(),
        }

    def run(self, line: str, code: int = 0, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a command line, and check its exit status."""
        with subprocess.Popen(
            ["bash", "-euc", line],
            cwd=self.folder,
            env=self._environment | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                output, errors = process.communicate(timeout=400)  # also waits for its children
            finally:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
        assert process.returncode == code, f"$ {line}\n{output}{errors}"
        return subprocess.CompletedProcess(line, code, output, errors)

    def wait_until_nothing_is_open(self) -> None:
        wait_for(lambda: not left_open(f"127.0.0.1:{self.port}"), "nothing is left open")


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a new git repository with the files of the checkout.

    pip installs a commit, but the checkout may have uncommitted changes, or no history at all.
    """
    folder = tmp_path_factory.mktemp("repository")
    git(folder, "init", "-q")
    git(folder, f"--work-tree={ROOT}", "add", "--all")
    git(folder, "commit", "-q", "-m", "Add the checkout")
    git(folder, "reset", "-q", "--hard")
    return folder


def git(folder: Path, *words: str) -> None:
    # A developer's settings and hooks, such as signing, must not apply.
    environment = {key: value for key, value in os.environ.items() if not key.startswith("GIT_")}
    environment["GIT_CONFIG_GLOBAL"] = os.devnull
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    subprocess.run(["git", *author, *words], cwd=folder, env=environment, check=True)


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory, repository: Path) -> Iterator[User]:
    """Yield a user who has installed the package and started the cluster."""
    made = User(tmp_path_factory.mktemp("user"), repository)
    made.run(INSTALL)
    (made.folder / ".cluster").mkdir()
    (made.folder / ".cluster/settings.toml").write_text(CALM)
    # A user's module must not shadow the standard library in the supervisor or the nodes.
    shadow = made.folder / "secrets.py"
    shadow.write_text("raise SystemExit('imported from the working directory')")
    try:
        made.run("\n".join(START).replace("local up", f"local up --port {made.port}"))
        shadow.unlink()
        yield made
    finally:
        run_in_process("down", "--data", str(made.folder / ".cluster"))


@pytest.fixture(scope="module")
def saga_user(user: User) -> User:
    servers.programs()
    user.run(INSTALL_FOR_SAGA)
    return user


def test_the_wheel_has_the_console_and_the_type_marker_and_only_the_product(user: User) -> None:
    (site,) = user.venv.glob("lib/python*/site-packages")
    (package,) = distributions(name="raftcoord", path=[str(site)])
    names = {name for name in map(str, package.files or ()) if ".dist-info/" not in name}
    console = (ROOT / "raftcoord" / "server" / "console").rglob("*.*")
    assert names >= {str(file.relative_to(ROOT)) for file in console if file.suffix != ".pyc"}
    assert "raftcoord/py.typed" in names
    for file in (ROOT / "raftcoord/cli/deploy/files").iterdir():
        assert file.relative_to(ROOT).as_posix() in names
    assert {name.partition("/")[0] for name in names - {"../../../bin/raftcoord"}} == {"raftcoord"}


def test_the_readme_takes_a_first_lock(user: User) -> None:
    (user.folder / "first.py").write_text(on_ports(examples("README.md")[0], user.port))
    assert "lock acquired" in user.run("python first.py").stdout
    assert user.run("raftcoord key get stock/bolt").stdout.strip() == "99"
    user.run("raftcoord key delete stock/bolt")  # later tests require a cluster without keys


def test_a_killed_node_comes_back(user: User) -> None:
    user.run("raftcoord local kill 1")
    user.run("raftcoord lock run report -- true")
    data = str(user.folder / ".cluster")
    wait_for(lambda: run_in_process("status", "--data", data).returncode == 0, "ready nodes")


def test_the_demo_passes(user: User) -> None:
    assert "survived the loss of the leader" in user.run("raftcoord local demo").stdout


def test_a_secure_cluster_names_the_package_that_it_needs(user: User) -> None:
    failed = user.run(f"raftcoord local up --secure --data secure --port {free_port(3)}", 1)
    assert "pip install cryptography" in failed.stderr


@pytest.mark.parametrize("line", [line for line in RUNS if line != RUN_SAGA])
def test_example_passes_twice_and_leaves_nothing_open(user: User, line: str) -> None:
    for _ in range(2):
        user.run(line)
    user.wait_until_nothing_is_open()


def test_saga_starts_its_own_database(saga_user: User) -> None:
    assert saga_user.run(RUN_SAGA).stderr == ""
    saga_user.wait_until_nothing_is_open()


def test_saga_needs_callbacks_and_runs_twice_in_a_given_database(saga_user: User) -> None:
    line = f"mkdir -p elsewhere; cp order_saga.py elsewhere; cd elsewhere; {RUN_SAGA}"
    with closing(servers.Server()) as server, MemoryCluster() as cluster:
        variables = {
            "DATABASE_URL": f"postgres://{servers.USER}@/postgres?host={server.folder}",
            "RAFTCOORD_NODES": cluster.address,
        }
        assert "--callbacks" in saga_user.run(line, 1, **variables).stderr
        variables["CALLBACK_SECRET"] = cluster.enable_callbacks().decode()
        for _ in range(2):
            assert saga_user.run(line, 0, **variables).stderr == ""
        assert server.do("select count(*) from example_orders") == [(4,)]
        assert server.do("select key from raftcoord.queue") == []


def test_examples_say_how_to_start_a_cluster(saga_user: User) -> None:
    unused = f"127.0.0.1:{free_port(1)}"
    with ThreadPoolExecutor(len(RUNS)) as pool:  # each waits for its `retry_timeout`
        for failed in pool.map(lambda line: saga_user.run(line, 1, RAFTCOORD_NODES=unused), RUNS):
            (message,) = failed.stderr.splitlines()
            assert "raftcoord local up" in message


def test_the_manual_installs_a_newer_commit(user: User, repository: Path) -> None:
    (repository / "raftcoord" / "newer.py").touch()
    git(repository, "add", "--all")
    git(repository, "commit", "-q", "-m", "Add a module")
    user.run(UPGRADE, PIP_NO_DEPS="1")
    user.run("python -c 'import raftcoord.newer'")
