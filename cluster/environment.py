"""The project's `.venv`, which pip fills from the requirement files in `cluster/pins`.

An installation is safe to kill and to run concurrently. A file lock lets one process install while
the others wait. pip writes a package's `INSTALLER` file after its code, so a package without that
file was interrupted, and is installed again.

Every start imports this module, so the modules that only an installation needs are imported late.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
PINS = ROOT / "cluster" / "pins"
GROUPS = {
    "runtime": ("runtime",),
    "certs": ("runtime", "certs"),
    "report": ("runtime", "report"),
    "bench": ("runtime", "certs", "grpc"),
    "tests": ("runtime", "grpc", "report", "tests"),
}
"""Requirement files that each group needs."""
OPTIONAL = dict.fromkeys(GROUPS, ("optional",)) | {"tests": ("optional", "certs")}
"""Requirement files that each group also installs if the platform has wheels for them."""
INSTALL = "RAFTCOORD_INSTALL_PROGRAMS"
"""Variable that lets the tests install Debian's packages, if it is 1."""
LOCK = "raftcoord-lock"
PARTIAL = "raftcoord-partial"
"""File that contains "new" until the environment has its interpreter and pip."""
FORMER = "raftcoord-former-"
"""Prefix of the folders with the contents of an environment that was made again."""
COMMAND = """#!/bin/sh
# If Python was upgraded, the environment may need to be made again.
[ {python} -ef {interpreter} ] ||
    (cd {root} && {python} -c 'from cluster import bootstrap; bootstrap.enter("runtime")') || exit
case " $* " in *" --help "*) ;; *" certs init "* | *" deploy "* | *" local "*" --secure "*)
    {python} -P -c 'from cluster import bootstrap; bootstrap.enter("certs")' || exit
esac
exec {python} -P -m raftcoord "$@"
"""


class SetupError(Exception):
    """Failure to set up the environment. The message is one sentence for the user."""


def read_pins(*files: str) -> dict[str, str]:
    """Return the version of each package in the requirement files, which are named without .txt."""
    lines = [line for file in files for line in (PINS / f"{file}.txt").read_text().splitlines()]
    return dict(line.split("==") for line in lines if line and not line.startswith("#"))


def canonical(name: str) -> str:
    """Return the spelling in which package names are compared."""
    return name.lower().replace("-", "_").replace(".", "_")


def sites(venv: Path = VENV) -> list[Path]:
    """Return the folders from which an environment's interpreter imports its packages.

    `bin/python` often links to `/usr/bin/python3`, which an upgrade of the system points to another
    version. That version ignores the folder of the former one.
    """
    versioned = re.match(r"python3\.\d+", (venv / "bin/python").resolve().name)
    name = versioned[0] if versioned else "python"
    return list(venv.glob(f"lib/{name}*/site-packages"))


def has_pins(folders: Iterable[Path | str], *files: str) -> bool:
    """Return whether the folders hold all packages of the requirement files, fully installed."""
    return all(found and (found / "INSTALLER").exists() for found in _metadata(folders, *files))


def _metadata(folders: Iterable[Path | str], *files: str) -> list[Path | None]:
    """Return the `.dist-info` folder of each pin, or None if that version is absent."""
    found = {canonical(info.stem): info for at in folders for info in Path(at).glob("*.dist-info")}
    return [found.get(canonical("-".join(pin))) for pin in read_pins(*files).items()]


def is_in_venv() -> bool:
    """Return whether this interpreter is the one in `.venv`, and has its packages there."""
    return bool(sites()) and VENV.samefile(sys.prefix)


def reexec() -> None:
    """Re-execute the current command inside `.venv`."""
    python = str(VENV / "bin/python")
    os.execv(python, [python, *sys.orig_argv[1:]])


def register_project() -> None:
    """Make the project importable in `.venv`, and install the `raftcoord` command there."""
    script = VENV / "bin/raftcoord"
    with contextlib.suppress(OSError):  # a read-only `.venv` is still usable
        for site in sites():
            _write(site / "raftcoord-project.pth", f"{ROOT}\n")
        # Keep a script that the user installed with pip.
        if not script.exists() or script.read_bytes().endswith(b' -m raftcoord "$@"\n'):
            python = VENV / "bin/python"
            text = COMMAND.format(
                python=shlex.quote(str(python)),
                interpreter=shlex.quote(str(python.resolve())),
                root=shlex.quote(str(ROOT)),
            )
            _write(script, text)
            script.chmod(0o755)


def install(group: str, venv: Path = VENV) -> None:
    """Create the environment and install the group's packages, as needed. Raises SetupError."""
    try:
        if _is_created(venv) and not _missing(group, venv):
            return
        with _locked(venv):
            if not _is_created(venv):
                _require_ensurepip(may_install=group != "tests" or os.environ.get(INSTALL) == "1")
                _create(venv)
            if files := _missing(group, venv):
                _add_packages(group, venv, files)
    except OSError as error:
        raise SetupError(f"cannot write {venv}: {error.strerror or error}") from error
    importlib.invalidate_caches()


def _is_created(venv: Path) -> bool:
    has_python = os.access(venv / "bin/python", os.X_OK)
    return has_python and bool(sites(venv)) and _read(venv / PARTIAL) != "new"


def _missing(group: str, venv: Path) -> list[str]:
    """Return the files to install. An optional one that failed is retried once it has changed."""
    optional = (
        file
        for file in OPTIONAL[group]
        if _read(venv / f"skipped-{file}.txt") != _read(PINS / f"{file}.txt")
    )
    return [file for file in (*GROUPS[group], *optional) if not has_pins(sites(venv), file)]


def _add_packages(group: str, venv: Path, files: list[str]) -> None:
    import subprocess

    _say(f"installing from cluster/pins: {', '.join(files)}")
    python = venv / "bin/python"
    for found in _metadata(sites(venv), *files):
        if found and not (found / "INSTALLER").exists():
            shutil.rmtree(found)  # pip would consider the package installed
    if not any((site / "pip").exists() for site in sites(venv)):  # as after `uv sync`
        _run(python, "ensurepip", "--default-pip")

    def pip(names: list[str], *options: str) -> bool:
        return _run(
            *(python, "pip", "install", "--quiet", "--no-deps", "--no-input", "--no-user"),
            *("--retries=2", "--disable-pip-version-check", *options),
            # The tests import a small part of their packages, and always cache its bytecode.
            "--no-compile" if group == "tests" else "--compile",
            *(f"--requirement=./{os.path.relpath(PINS / name)}.txt" for name in names),
        )

    # Under PYTHONDONTWRITEBYTECODE, every start of a node would compile the project again.
    with subprocess.Popen(
        [python, "-m", "compileall", "-qq", "raftcoord", "cluster"],
        cwd=ROOT,
        stderr=subprocess.DEVNULL,
    ):
        required = [file for file in files if file in GROUPS[group]]
        if required and not pip(required):
            raise SetupError(
                "pip could not install the packages (see above); check the network, or the index"
                " or wheels that pip is configured for, and start the same command again"
            )
        for file in files:
            if file not in required and not pip([file], "--only-binary=:all:"):
                _say(f"continuing without {', '.join(read_pins(file))} (optional)")
                shutil.copyfile(PINS / f"{file}.txt", venv / f"skipped-{file}.txt")


def _create(venv: Path) -> None:
    _say(f"making {venv} with Python {sys.version.split()[0]}")
    _write(venv / PARTIAL, "new")
    _move_aside(venv)
    base_python = getattr(sys, "_base_executable", None) or sys.executable
    if not _run(base_python, "venv", "--without-pip", str(venv)):
        raise SetupError(f"python -m venv failed (see above); remove {venv} and start again")
    _unpack_pip(venv)
    (venv / PARTIAL).unlink()


def _move_aside(venv: Path) -> None:
    """Empty an environment, but delete nothing: `pip install -e` keeps a user's clones there."""
    import tempfile

    entries = [it for it in venv.iterdir() if not it.name.startswith((LOCK, PARTIAL, FORMER))]
    if entries:
        former = Path(tempfile.mkdtemp(prefix=FORMER, dir=venv))
        _say(f"its former contents move to {former}; delete that if you added nothing")
        for entry in entries:
            entry.rename(former / entry.name)


def _unpack_pip(venv: Path) -> None:
    """Unpack the pip wheel that comes with Python, if there is exactly one.

    ensurepip takes seconds, because it adds setuptools and byte-compiles all of both packages.
    """
    import sysconfig

    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    wheels = list(Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled).glob("pip-*.whl"))
    if len(wheels) != 1:
        return
    shutil.unpack_archive(wheels[0], sites(venv)[0], "zip")
    python = shlex.quote(f"{venv}/bin/python")
    for name in ("pip", "pip3", f"pip3.{sys.version_info.minor}"):
        _write(venv / "bin" / name, f'#!/bin/sh\nexec {python} -P -m pip "$@"\n')
        (venv / "bin" / name).chmod(0o755)


def _require_ensurepip(*, may_install: bool) -> None:
    """Raise SetupError if this Python lacks ensurepip.

    Args:
        may_install: as root, try Debian's package first.
    """
    import subprocess

    if importlib.util.find_spec("ensurepip"):
        return
    package = f"python3.{sys.version_info.minor}-venv"
    is_system_python = os.path.realpath(sys.executable).startswith("/usr/bin/")
    if may_install and is_system_python and os.geteuid() == 0 and shutil.which("apt-get"):
        _say(f"this Python has no ensurepip; installing the package {package}")
        apt = f"DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {package}"
        script = f"{apt} || (apt-get update; {apt})"
        if subprocess.run(script, shell=True, capture_output=True, check=False).returncode == 0:
            return
    raise SetupError(
        "this Python lacks ensurepip; install the system package that has it"
        f" (on Debian and Ubuntu, `apt install {package}`)"
    )


def _run(python: Path | str, module: str, *arguments: str) -> bool:
    """Run a module, and return whether it succeeded. Print its output only if it failed."""
    import subprocess

    # PySyncObj has no wheel. Compile only the modules of setuptools that its build imports.
    variables = os.environ | {"PIP_COMPILE": "0", "PYTHONDONTWRITEBYTECODE": ""}
    command = [python, "-I", "-m", module, *arguments]
    done = subprocess.run(command, env=variables, capture_output=True, close_fds=False, check=False)
    if done.returncode != 0:
        _say((done.stdout + done.stderr).decode(errors="replace").rstrip())
    return done.returncode == 0


@contextlib.contextmanager
def _locked(venv: Path) -> Iterator[None]:
    import fcntl

    venv.mkdir(parents=True, exist_ok=True)
    with (venv / LOCK).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _say("another process installs the packages; waiting for it")
            fcntl.flock(lock, fcntl.LOCK_EX)
        # If this process is killed, its children hold the lock until they stop writing.
        os.set_inheritable(lock.fileno(), True)
        yield


def _read(file: Path) -> str | None:
    try:
        return file.read_text(encoding="utf-8")
    except FileNotFoundError:
        return None


def _write(file: Path, text: str) -> None:
    """Replace the file atomically if its content differs from `text`."""
    if _read(file) != text:
        aside = file.with_name(f"{file.name}.{os.getpid()}.new")
        aside.write_text(text, encoding="utf-8")
        aside.replace(file)


def _say(line: str) -> None:
    """Print progress to stderr, because stdout belongs to the command that follows."""
    print(line, file=sys.stderr, flush=True)
