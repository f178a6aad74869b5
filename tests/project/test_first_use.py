"""A new user's path without a clone: install, `raftcoord local up`, a first lock, the examples.

Each source of the package gets an empty folder, a new virtual environment and no pip cache. With
`-s`, pytest shows the seconds from the start of the installation to the first lock.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from tests.contrib import servers
from tests.project.runner import ROOT
from tests.project.test_readme import blocks, examples

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
INSTALL_LINES = {
    "wheel": r"pip install \./raftcoord-[\w.-]+\.whl",
    "git": r'pip install "git\+\$URL"',
}
EXAMPLES = ROOT / "docs" / "examples"
PROGRAMS = sorted(file.name for file in EXAMPLES.glob("[!_]*.py"))
"""Files that start with an underscore are modules that the programs import."""


class User:
    """A shell in an empty folder, with a new virtual environment activated."""

    def __init__(self, home: Path) -> None:
        self.folder, venv = home / "project", home / "venv"
        self.folder.mkdir()
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
        self.port = free_port(3)
        inherited = ("PYTHON", "RAFTCOORD_", "DATABASE_URL", "CALLBACK_SECRET")
        self.environment = {
            **{key: value for key, value in os.environ.items() if not key.startswith(inherited)},
            "PATH": f"{venv / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "PIP_NO_CACHE_DIR": "1",
            "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            "RAFTCOORD_NODES": ",".join(f"127.0.0.1:{self.port + n}" for n in range(3)),
        }

    def start(self, line: str) -> subprocess.Popen[str]:
        """Start a command line, with both output streams in one pipe."""
        return subprocess.Popen(
            ["bash", "-euc", line],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, line: str, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        """Run a command line and check its exit status, unless `code` is None."""
        process = self.start(line)
        try:
            output, _ = process.communicate()
        finally:
            process.kill()
        assert code is None or process.returncode == code, f"$ {line}\n{output}"
        return subprocess.CompletedProcess(line, process.returncode, output)

    def wait_until_healthy(self) -> None:
        wait_for(lambda: self.run("raftcoord local status", None).returncode == 0, "ready nodes")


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
def wheel(repository: Path) -> Path:
    build = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "."]
    subprocess.run(build, cwd=repository, check=True)
    (built,) = repository.glob("*.whl")
    return built


@pytest.fixture(scope="module", params=INSTALL_LINES)
def user(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, repository: Path
) -> Iterator[User]:
    """Yield a user who has installed the package and taken a first lock. The cluster runs."""
    made = User(tmp_path_factory.mktemp(request.param))
    if request.param == "wheel":
        shutil.copy(request.getfixturevalue("wheel"), made.folder)
    else:
        made.environment["URL"] = repository.as_uri()
    begun = time.monotonic()
    made.run(install_line(request.param))
    installed = time.monotonic() - begun
    # The order saga needs --callbacks.
    with made.start(f"exec raftcoord local up --callbacks --port {made.port}") as up:
        try:
            read_until(up, "nodes are ready")
            take_first_lock(made)
            total = time.monotonic() - begun
            print(
                f"\n{request.param}: first lock after {total:.1f} s, of which pip {installed:.1f} s"
            )
            yield made
        finally:
            up.send_signal(signal.SIGTERM)
            output, _ = up.communicate()
    assert up.returncode == 0, output


def install_line(source: str) -> str:
    """Return the README's line for this source."""
    found = re.search(INSTALL_LINES[source], (ROOT / "README.md").read_text())
    assert found, f"the README has no line that matches {INSTALL_LINES[source]}"
    return found[0]


def read_until(process: subprocess.Popen[str], text: str) -> None:
    """Wait until a process prints this text. Fails if it exits first."""
    assert process.stdout is not None
    output = ""
    while text not in output:
        line = process.stdout.readline()
        assert line, output
        output += line


def take_first_lock(user: User) -> None:
    """Run the README's first Python example on the user's ports."""
    code = examples("README.md")[0]
    code = re.sub(r":808(\d)", lambda found: f":{user.port + int(found[1])}", code)
    (user.folder / "first.py").write_text(code)
    assert "lock acquired" in user.run("python first.py").stdout


def declared_packages(program: str) -> list[str]:
    """Return the dependencies in a program's PEP 723 block, if it has one."""
    block = re.search(r"^# /// script\n(.*?)^# ///$", program, re.M | re.S)
    return tomllib.loads(re.sub(r"(?m)^# ?", "", block[1]))["dependencies"] if block else []


def test_the_wheel_has_the_console_and_the_type_marker_and_only_the_product(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = {name for name in archive.namelist() if ".dist-info/" not in name}
    console = (ROOT / "raftcoord" / "server" / "console").rglob("*.*")
    assert names >= {str(file.relative_to(ROOT)) for file in console if file.suffix != ".pyc"}
    assert "raftcoord/py.typed" in names
    assert {name.partition("/")[0] for name in names} == {"raftcoord"}


def test_the_manual_installs_a_newer_commit(repository: Path, tmp_path: Path) -> None:
    install, upgrade = blocks("docs/start/install.md")
    user, clone = User(tmp_path), tmp_path / "clone"
    git(tmp_path, "clone", "-q", str(repository), str(clone))
    user.environment |= {"URL": clone.as_uri(), "PIP_NO_DEPS": "1"}
    user.run(install)
    (clone / "raftcoord" / "newer.py").touch()
    git(clone, "add", "--all")
    git(clone, "commit", "-q", "-m", "Add a module")
    user.run(upgrade)
    user.run("python -c 'import raftcoord.newer'")


def test_a_killed_node_comes_back(user: User) -> None:
    user.run("raftcoord local kill 1")
    user.run("raftcoord lock run report -- true")
    user.wait_until_healthy()


def test_the_demo_passes(user: User) -> None:
    user.run("raftcoord local demo")


def test_a_secure_cluster_names_the_package_that_it_needs(user: User) -> None:
    failed = user.run(f"raftcoord local up --secure --data secure --port {free_port(3)}", 1)
    assert "pip install cryptography" in failed.stdout


def test_a_detached_cluster_ignores_modules_in_the_working_directory(user: User) -> None:
    other = user.folder / "other"
    other.mkdir()
    (other / "secrets.py").write_text("raise SystemExit('imported from the working directory')")
    try:
        user.run(f"cd other; raftcoord local up --detach --nodes 1 --port {free_port(1)}")
        user.run("cd other; raftcoord local status")
    finally:
        user.run("cd other; raftcoord local down")


# These come last, because their packages would hide a dependency that the wheel lacks.
@pytest.mark.parametrize("name", PROGRAMS)
def test_the_example_passes_its_checks(user: User, name: str) -> None:
    program = (EXAMPLES / name).read_text()
    if "_postgresql" in program:
        servers.programs()
    for file in EXAMPLES.glob("*.py"):
        shutil.copy(file, user.folder)
    if packages := declared_packages(program):
        user.run(shlex.join(["pip", "install", "--no-compile", *packages]))
    user.wait_until_healthy()
    user.run(f"python {name}")
