"""A workstation, and hosts that each have their own network, users, /etc, /opt and /var."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tomllib
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from chaos.nemesis import namespace
from cluster.harness.child import Helper
from cluster.harness.waiting import wait_for

SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_PYTHON = f"/run/python/bin/python{sysconfig.get_python_version()}"
_LIBRARIES = "LD_LIBRARY_PATH=/run/python/lib"
_PROGRAMS = {
    "systemctl": f'{_LIBRARIES} exec {_PYTHON} -IS /run/bin/systemctl.py "$@"',
    "python3": f"""\
[ "$1 $2" = "-m venv" ] || {_LIBRARIES} exec {_PYTHON} -I "$@"
[ $# = 3 ]
venv=$3
mkdir -p "$venv/bin" "$venv/lib"
touch "$venv/pyvenv.cfg"
cp /run/bin/venv-pip "$venv/bin/pip"
""",
    # A test's wheel holds the name of a build.
    "venv-pip": f"""\
[ $# = 2 ] && [ "$1" = install ]
venv=$(dirname "$(dirname "$0")")
build=$(cat "${{2%[*}}")
ln -s "/run/builds/$build/raftcoord" "$venv/lib/raftcoord"
cat > "$venv/bin/raftcoord" <<END
#!/bin/sh
{_LIBRARIES} PYTHONPATH=$venv/lib:/run/packages exec {_PYTHON} -sP -m raftcoord "\\$@"
END
chmod +x "$venv/bin/raftcoord"
""",
}
"""Stand-ins for the programs that would need systemd or a package index."""


class Shell:
    """An operator's shell.

    Attributes:
        home: its working directory, as the test sees it.
        variables: those that the operator has exported.
    """

    def __init__(self, home: Path, path: str, prefix: list[str]) -> None:
        self.home, self._path, self._prefix = home, path, prefix
        self.variables: dict[str, str] = {}
        home.mkdir(mode=0o700, parents=True, exist_ok=True)

    def run(self, script: str, *, fails: bool = False) -> str:
        """Run commands in a terminal, answer yes to a question, and return their output."""
        # Alone, `set -e` would ignore a failure before && in the last line.
        script = f"{script.rstrip()}\n[ $? = 0 ]\nenv -0 > .variables"
        with ExitStack() as stack:
            keyboard, terminal = (stack.enter_context(open(one, "wb", 0)) for one in os.openpty())
            keyboard.write(b"y\n")
            done = subprocess.run(
                [*self._prefix, "sh", "-euc", script],
                cwd=self.home,
                env={"PATH": self._path} | self.variables,
                stdin=terminal,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=400,
            )
        assert (done.returncode != 0) == fails, f"{script}\n{done.stdout}"
        if not fails:
            lines = (self.home / ".variables").read_text().split("\0")
            self.variables = dict(it.split("=", 1) for it in lines if it.startswith("RAFTCOORD_"))
        return done.stdout


def workstation(folder: Path) -> Shell:
    """Return a shell with an scp that reaches the site's hosts."""
    scp = f"""\
for target; do :; done
address=${{target#root@}}
while [ $# -gt 1 ]; do
    [ "$1" = -r ] || cp -r "$1" {shlex.quote(str(folder))}/"${{address%:}}"/root/
    shift
done
"""
    _write_programs(folder / "bin", {"scp": scp})
    return Shell(folder / "workstation", f"{folder / 'bin'}:{SYSTEM_PATH}", [])


def install_on_workstation(folder: Path, source: Path) -> None:
    """Let the workstation's `raftcoord` and `python3` use the package in `source`."""
    python = f"PYTHONPATH={shlex.quote(str(source))} exec {shlex.quote(sys.executable)} -P"
    programs = {"raftcoord": f'{python} -m raftcoord "$@"', "python3": f'{python} "$@"'}
    _write_programs(folder / "bin", programs)


class Host(Shell):
    """A bare machine, connected to the bridge br0 of this process's network namespace.

    Args:
        site: has the folder `builds`, and gets one for this host.

    Attributes:
        root: the folder with its /etc, /opt, /var and /root.
    """

    def __init__(self, site: Path, address: str) -> None:
        self.address, self.root = address, site / address
        for folder in ("opt", "var/lib", "var/log", "run/services"):
            (self.root / folder).mkdir(parents=True)
        (self.root / "root").mkdir(mode=0o700)
        namespace.run(["cp", "-a", "/etc", str(self.root)])
        (self.root / "etc/systemd/system").mkdir(parents=True, exist_ok=True)
        _write_programs(self.root / "run/bin", _PROGRAMS)
        shutil.copy(Path(__file__).with_name("systemctl.py"), self.root / "run/bin")
        self._holder = Helper(address, self._boot_command(site), self.root / "boot.log")
        self._holder.start()
        self._holder.send(b"")
        self._holder.receive()
        inside = ["nsenter", f"--target={self._holder.pid}", "--mount", "--net"]
        self._connect(inside)
        login = ["sh", "-c", 'cd /root; exec "$@"', "sh"]
        super().__init__(self.root / "root", f"/run/bin:{SYSTEM_PATH}", [*inside, *login])

    def _boot_command(self, site: Path) -> list[str]:
        """Return the command of the process that holds the namespaces.

        Python is mounted under /run, because the service's user may not reach its own folder.
        """
        shared = {
            "python": sys.base_prefix,
            "packages": sysconfig.get_path("purelib"),
            "builds": site / "builds",
        }
        lines = [f"cd {shlex.quote(str(self.root))}"]
        for name, source in shared.items():
            (self.root / "run" / name).mkdir()
            lines.append(f"mount --bind -o ro {shlex.quote(str(source))} run/{name}")
        own = ("run", "etc", "opt", "var/lib", "var/log", "root")
        lines += [f"mount --no-canonicalize --rbind {folder} /{folder}" for folder in own]
        # install.sh runs Python without variables, as the service would.
        lines.append("echo /run/python/lib > /etc/ld.so.conf.d/python.conf; ldconfig -X")
        return ["unshare", "--mount", "--net", "sh", "-ec", "\n".join([*lines, "exec cat"])]

    def _connect(self, inside: list[str]) -> None:
        link = f"v{self._holder.pid}"
        # A replaced host has the same MAC address, so the others' ARP caches stay valid.
        mac = f"02:00:00:00:00:0{self.address[-1]}"
        outer = f"link add {link} type veth peer name eth0 address {mac} netns {self._holder.pid}"
        namespace.run(["ip", "-batch", "-"], f"{outer}\nlink set {link} master br0 up")
        inner = f"link set lo up\naddr add {self.address}/24 dev eth0\nlink set eth0 up"
        namespace.run([*inside, "ip", "-batch", "-"], inner)

    def run(self, script: str, *, fails: bool = False) -> str:
        output = super().run(script, fails=fails)
        manager = self.root / "run/services/environment.json"
        is_set = manager.exists() and json.loads(manager.read_text())
        assert not is_set, "--init, --join or --auto would apply to later starts"
        return output

    def configure(self, text: str) -> None:
        """Add the settings to node.toml, as an operator would in an editor."""
        file = self.root / "etc/raftcoord/node.toml"
        sections = tomllib.loads(file.read_text()) if file.exists() else {}
        for name, keys in tomllib.loads(text).items():
            sections.setdefault(name, {}).update(keys)
        lines = []
        for name, keys in sections.items():
            lines += [f"[{name}]", *(f"{key} = {_toml(value)}" for key, value in keys.items())]
        file.write_text("".join(f"{line}\n" for line in lines))

    @property
    def node(self) -> int | None:
        """The process id of raftcoord.service; None unless it runs."""
        pid, status = (self.root / f"run/services/raftcoord.{one}" for one in ("pid", "status"))
        return int(pid.read_text()) if pid.exists() and not status.exists() else None

    @property
    def journal(self) -> str:
        """The output of raftcoord.service."""
        file = self.root / "var/log/raftcoord.journal"
        return file.read_text() if file.exists() else ""

    def crash(self) -> None:
        """Kill the node."""
        if self.node is not None:
            os.kill(self.node, signal.SIGKILL)
            wait_for(lambda: self.node is None, "the node's end")

    def destroy(self) -> None:
        """Kill the node, and delete the host with its disks."""
        self.crash()
        namespace.run(["ip", "link", "delete", f"v{self._holder.pid}"])
        self._holder.stop()
        shutil.rmtree(self.root)


def _write_programs(folder: Path, programs: dict[str, str]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for name, script in programs.items():
        (folder / name).write_text(f"#!/bin/sh -e\n{script}\n")
        (folder / name).chmod(0o755)


def _toml(value: Any) -> str:
    if not isinstance(value, dict):
        return json.dumps(value)
    return "{" + ", ".join(f"{key} = {_toml(one)}" for key, one in value.items()) + "}"
