"""The bootstrap, on a test project with a single locally built wheel and no network."""

from __future__ import annotations

import ast
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import zipfile
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster import bootstrap, environment
from cluster.main import package_group

PYTHON = getattr(sys, "_base_executable", None) or sys.executable
SOURCES = Path(environment.__file__).parent
PROBE = """
import sys
from cluster import bootstrap
if __name__ == "__main__":
    bootstrap.enter("runtime")
    import tinypin
    print(tinypin.VERSION, sys.prefix, *sys.argv[1:])
"""


class Project:
    """A copy of the bootstrap in a folder, with a wheel for pip to find and no index."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.venv = folder / ".venv"
        wheels = folder / "wheels"
        wheels.mkdir(parents=True)
        shutil.copytree(SOURCES, folder / "cluster", ignore=shutil.ignore_patterns("__pycache__"))
        (folder / "probe.py").write_text(PROBE)
        make_wheel(wheels, "1.0")
        make_wheel(wheels, "2.0")
        self.pin("tinypin==1.0")
        self.environment = {
            **{
                key: value
                for key, value in os.environ.items()
                if not key.startswith(("PIP_", "PYTHONPATH"))
            },
            "PIP_CONFIG_FILE": os.devnull,
            "PYTHONDONTWRITEBYTECODE": "1",
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(wheels),
        }

    def pin(self, *runtime: str, **others: str) -> None:
        """Replace all requirement files. A keyword names a file other than runtime.txt."""
        texts = {"runtime": "\n".join(runtime), **others}
        for file in self.folder.glob("cluster/pins/*.txt"):
            file.write_text(texts.get(file.stem, ""))

    def start(self, *arguments: str, **changed: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [PYTHON, "-m", "probe", *arguments],
            cwd=self.folder,
            env=self.environment | changed,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def run(self, *arguments: str, **changed: str) -> tuple[int, str, str]:
        process = self.start(*arguments, **changed)
        out, err = process.communicate(timeout=300)
        return process.returncode, out, err


def make_wheel(folder: Path, version: str, name: str = "tinypin") -> None:
    info = f"{name}-{version}.dist-info"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    kind = "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", f"VERSION = {version!r}\n")
        wheel.writestr(f"{info}/METADATA", metadata)
        wheel.writestr(f"{info}/WHEEL", kind)
        wheel.writestr(f"{info}/RECORD", "")


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Project:
    """One project for several tests: a virtual environment takes seconds to create."""
    project = Project(tmp_path_factory.mktemp("project"))
    project.pin("tinypin==2.0")
    assert project.run()[0] == 0
    return project


@pytest.fixture
def project(installed: Project) -> Project:
    """Return the project with a complete environment, regardless of earlier tests."""
    installed.pin("tinypin==2.0")
    code, _, err = installed.run()
    assert code == 0, err
    return installed


def wait_for(condition: Callable[[], bool], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "waited too long"
        time.sleep(0.005)


def test_concurrent_starts_recover_from_an_interrupted_one(tmp_path: Path) -> None:
    project = Project(tmp_path / "project")
    killed = project.start()
    wait_for((project.venv / environment.PARTIAL).exists)
    wait_for((project.venv / "pyvenv.cfg").exists)
    os.killpg(killed.pid, signal.SIGKILL)
    killed.communicate()
    left_over = project.venv / "left-over"
    left_over.touch()

    both = [project.start("first"), project.start("second")]
    ends = [process.communicate(timeout=300) for process in both]

    assert [process.returncode for process in both] == [0, 0], ends
    assert ends[0][0].split() == ["1.0", str(project.venv), "first"]
    assert ends[1][0].split() == ["1.0", str(project.venv), "second"]
    assert not left_over.exists(), "a partial installation was reused"
    assert not (project.venv / environment.PARTIAL).exists()
    said = ends[0][1] + ends[1][1]
    assert said.count("installing from") == 1, "installed once"
    assert said.count("waiting for it") == 1


@pytest.mark.parametrize(
    ("command", "status", "text"),
    [
        ("cluster --help", 0, "start the nodes"),
        ("cluster up --help", 0, "--detach"),
        ("cluster", 2, "start the nodes"),
        ("cluster kill x", 2, "is not a node"),
        ("tests --help", 0, "--all"),
    ],
)
def test_help_needs_no_installation(tmp_path: Path, command: str, status: int, text: str) -> None:
    project = Project(tmp_path)
    for package in ("raftcoord", "tests"):
        (tmp_path / package).symlink_to(environment.ROOT / package)
    done = subprocess.run(
        [PYTHON, "-S", "-m", *command.split()],
        cwd=tmp_path,
        env=project.environment,
        capture_output=True,
        text=True,
    )
    assert done.returncode == status
    assert text in (done.stderr if status else done.stdout)
    assert not project.venv.exists()


def test_the_environment_has_bytecode_and_pip(project: Project) -> None:
    assert list(project.venv.glob("lib/python*/site-packages/__pycache__/tinypin.*.pyc"))
    assert list(project.folder.glob("cluster/harness/__pycache__/nodes.*.pyc"))
    assert (
        subprocess.check_output([project.venv / "bin/pip", "freeze"], env=project.environment)
        == b"tinypin==2.0\n"
    )


def test_packages_of_the_tests_are_not_compiled(project: Project) -> None:
    make_wheel(project.folder / "wheels", "1.0", "checker")
    project.pin("tinypin==2.0", tests="checker==1.0")
    command = [PYTHON, "-c", "from cluster import bootstrap; bootstrap.enter('tests')"]
    subprocess.run(command, cwd=project.folder, env=project.environment, check=True)
    assert [file.name for file in project.venv.rglob("checker.*")] == ["checker.py"]


def test_only_a_secure_cluster_needs_the_certificate_packages() -> None:
    assert package_group(["up"]) == "runtime"
    assert package_group(["up", "--secure"]) == "certs"


@pytest.mark.slow
def test_certificate_packages_are_installed_on_demand(tmp_path: Path) -> None:
    project = Project(tmp_path)
    make_wheel(tmp_path / "wheels", "3.0", "signer")
    project.pin("tinypin==1.0", optional="nowheel==1.0", certs="signer==3.0")
    (tmp_path / "raftcoord.py").write_text("import signer; print(signer.VERSION)")
    code, _, err = project.run()
    assert code == 0
    assert "continuing without nowheel" in err
    assert project.run()[2] == "", "a missing wheel is looked for once"
    assert not list(project.venv.rglob("signer.py"))
    command = [project.venv / "bin/raftcoord", "certs", "init", "tls"]
    assert subprocess.check_output(command, cwd="/", env=project.environment) == b"3.0\n"


def test_later_starts_are_silent_and_load_no_installer(project: Project) -> None:
    code, _, err = project.run()
    assert (code, err) == (0, "")
    _, _, imports = project.run(PYTHONPROFILEIMPORTTIME="1")
    loaded = {line.rpartition("|")[2].strip() for line in imports.splitlines()}
    assert "cluster.environment" in loaded
    assert loaded.isdisjoint({"importlib.metadata", "pip", "subprocess"})


def test_changed_pins_are_installed_and_an_interrupted_change_is_repaired(project: Project) -> None:
    project.pin("tinypin==1.0")
    assert project.run()[1].split()[0] == "1.0"
    project.pin("tinypin==2.0")
    (site,) = environment.sites(project.venv)
    # Kill the start when pip has unpacked the new version, and begins to compile it.
    hook = site / "kill.pth"
    hook.write_text(
        "import compileall, os; compileall.compile_file = lambda *_, **__: os.kill(0, 9)"
    )
    status, _, _ = project.run()
    hook.unlink()
    assert status == -signal.SIGKILL
    assert (site / "tinypin-2.0.dist-info/METADATA").exists()
    (site / "tinypin.py").write_text("half of a fi")
    (project.venv / "of-the-user").touch()

    code, out, err = project.run()
    assert code == 0, err
    assert out.split()[0] == "2.0"
    assert (project.venv / "of-the-user").exists(), "an update keeps other files"


def test_the_raftcoord_command_works_from_any_folder(project: Project) -> None:
    package = project.folder / "raftcoord"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "__main__.py").write_text("import sys\nprint('raftcoord', *sys.argv[1:])\n")
    elsewhere = project.folder.with_name("far away")
    elsewhere.mkdir()
    commands = (
        [project.venv / "bin" / "python", "-m", "raftcoord", "serve", "--dev"],
        [project.venv / "bin" / "raftcoord", "serve", "--dev"],
    )
    # This also holds for an existing environment, and after the folder was renamed.
    site = next(project.venv.glob("lib/python*/site-packages"))
    (site / "raftcoord-project.pth").write_text("/nowhere\n")
    (project.venv / "bin" / "raftcoord").unlink()
    assert project.run()[0] == 0
    for command in commands:
        done = subprocess.run(
            command, cwd=elsewhere, env=project.environment, capture_output=True, text=True
        )
        assert done.stdout == "raftcoord serve --dev\n", done.stderr


def test_a_package_that_was_removed_is_installed_again(project: Project) -> None:
    site = next(project.venv.glob("lib/python*/site-packages"))
    (site / "tinypin.py").unlink()
    shutil.rmtree(site / "tinypin-2.0.dist-info")
    code, out, err = project.run("again")
    assert code == 0, err
    assert out.split() == ["2.0", str(project.venv), "again"]
    assert project.run()[2] == "", "and only once"


def test_an_upgrade_of_python_makes_the_environment_again(tmp_path: Path) -> None:
    project = Project(tmp_path)
    (tmp_path / "raftcoord.py").write_text("import tinypin; print(tinypin.VERSION)")
    assert project.run()[0] == 0
    python = project.venv / "bin/python"
    script = project.venv / "bin/raftcoord"
    (project.venv / "src").mkdir()
    (project.venv / "src/work.py").write_text("uncommitted")
    for command, folder in (
        ([PYTHON, "-m", "probe"], tmp_path),
        ([python, "-m", "probe"], tmp_path),  # as in an activated environment
        ([script], "/"),
    ):
        # Leave the environment as Python 3.10 would have, with `python3` now this version.
        (site,) = environment.sites(project.venv)
        site.parent.rename(project.venv / "lib/python3.10")
        script.write_text(script.read_text().replace(str(python.resolve()), "/gone/python3.10"))

        output = subprocess.check_output(command, cwd=folder, env=project.environment, timeout=300)
        assert output.split()[0] == b"1.0"
    assert [it.read_text() for it in project.venv.glob("*/src/work.py")] == ["uncommitted"]


def test_a_failed_download_names_its_cause(project: Project) -> None:
    project.pin("tinypin==2.0", "elsewhere==1.0")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        index = f"http://127.0.0.1:{closed.getsockname()[1]}/simple"
        code, out, err = project.run(PIP_NO_INDEX="0", PIP_INDEX_URL=index)
    assert (code, out) == (1, "")
    assert "connection" in err.lower()
    assert "check the network" in err.splitlines()[-1]
    assert "Traceback" not in err

    code, _, err = project.run()
    assert code == 1
    assert "elsewhere==1.0" in err, "a missing package is named"
    project.pin("tinypin==2.0")
    code, _, err = project.run(PIP_FIND_LINKS="")
    assert (code, err) == (0, ""), "a failed download keeps the installed packages"


def test_a_package_installed_by_hand_after_a_failed_download_is_kept(
    project: Project, tmp_path: Path
) -> None:
    project.pin("tinypin==2.0", "byhand==1.0")
    assert project.run()[0] == 1
    make_wheel(tmp_path, "1.0", "byhand")
    command = [project.venv / "bin/pip", "install", "./byhand-1.0-py3-none-any.whl"]
    subprocess.run(command, cwd=tmp_path, env=project.environment, check=True)
    code, _, err = project.run()
    assert (code, err) == (0, "")


def test_an_interpreter_that_has_the_packages_needs_no_environment(project: Project) -> None:
    other = project.folder.with_name("elsewhere")
    shutil.copytree(project.folder / "cluster", other / "cluster")
    shutil.copy(project.folder / "probe.py", other)
    done = subprocess.run(
        [project.venv / "bin" / "python", "-m", "probe"], cwd=other, capture_output=True, text=True
    )
    assert done.stdout.split() == ["2.0", str(project.venv)]
    assert not (other / ".venv").exists()


def test_an_old_python_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("bootstrap.py", "__main__.py", "__init__.py"):
        ast.parse((SOURCES / name).read_text(), feature_version=(3, 6))
    monkeypatch.setattr(sys, "version_info", (3, 9, 2, "final", 0))
    with pytest.raises(SystemExit, match=r"3\.11 or newer.* 3\.9"):
        bootstrap.enter("runtime")


def test_a_system_without_fcntl_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "fcntl", None)
    with pytest.raises(SystemExit, match="WSL"):
        bootstrap.enter("runtime")


def test_a_missing_venv_package_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "ensurepip", None)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(shutil, "which", lambda name: f"/usr/bin/{name}")
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    with pytest.raises(environment.SetupError, match=rf"apt install python{version}-venv"):
        environment.install("runtime", tmp_path)


@pytest.mark.parametrize(
    ("group", "asked", "attempts"), [("runtime", "", 1), ("tests", "", 0), ("tests", "1", 1)]
)
def test_the_tests_install_the_venv_package_only_on_request(
    group: str, asked: str, attempts: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing_apt = Mock(return_value=Mock(returncode=1))
    monkeypatch.setattr(subprocess, "run", failing_apt)
    monkeypatch.setenv(environment.INSTALL, asked)
    monkeypatch.setitem(sys.modules, "ensurepip", None)
    monkeypatch.setattr(sys, "executable", "/usr/bin/python3.x")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(shutil, "which", lambda name: f"/usr/bin/{name}")
    with pytest.raises(environment.SetupError, match="apt install"):
        environment.install(group, tmp_path)
    assert failing_apt.call_count == attempts
