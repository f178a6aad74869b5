"""A host, played by a folder and a loopback address, with a stand-in for systemd."""

import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tomllib
from collections import defaultdict
from contextlib import ExitStack, chdir
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from cluster.harness.child import Child
from raftcoord.cli import main
from tests.project.runner import ROOT

STAND_INS = r"""
save_variables() { env -0 > "$HOME/variables"; }
call_test() { echo "${@@Q}" >&"$TEST"; read -r -u "$TEST"; }
raftcoord() { save_variables; call_test raftcoord "$@"; cat "$HOME/output"; }
systemctl() { call_test systemctl "$@"; }
useradd() { :; }
sudo() { shift 2; "$@"; }
install() {
    local words=()
    while (($#)); do
        case $1 in -o | -g) shift ;; *) words+=("$1") ;; esac
        shift
    done
    command install "${words[@]}"
}
python3() {
    if [ "$1 $2" != "-m venv" ]; then "$PYTHON" "$@"; return; fi
    mkdir -p "$3/bin"
    printf '#!/bin/sh\nexec "%s" -m raftcoord "$@"\n' "$PYTHON" > "$3/bin/raftcoord"
    cat > "$3/bin/pip" <<'END'
#!/bin/sh -e
# Fail where pip would keep the installed code, because the version is the same.
if [ "$2" = --force-reinstall ]; then shift; else test ! -e "$0.installed"; fi
test -f "${2%[*}"
touch "$0.installed"
END
    chmod +x "$3"/bin/*
}
"""
"""Shell functions that replace commands which need root or a package index.

Users and the sandbox of a unit are not played. `raftcoord` runs in the test's process, which saves
a second of imports for each command.
"""


class Host:
    """A machine with its /etc, /opt and /var below `root`.

    Args:
        number: the last part of its address in the manual, 10.0.0.N.
        port: replaces 8080 on all hosts.

    Attributes:
        shell: the variables that the operator has exported here.
        node: the process of raftcoord.service; None before its first start.
    """

    def __init__(self, root: Path, number: int, port: int) -> None:
        self.root, self.port = root, port
        self.address = f"127.0.0.1{number}"
        self.shell: dict[str, str] = {}
        self.node: Child | None = None
        self._manager: dict[str, str] = {}
        for folder in ("etc/systemd/system", "var/lib", "var/log"):
            (root / folder).mkdir(parents=True)

    def localize(self, text: str) -> str:
        """Replace the manual's paths, addresses and ports by those of the test."""
        text = text.replace("10.0.0.", "127.0.0.1").replace("0.0.0.0", self.address)
        ports = {":8080": f":{self.port}", ":18080": f":{self.port + 10_000}"}
        text = re.sub(r":1?8080\b", lambda found: ports[found[0]], text)
        return re.sub(r"(?<![\w/.])/(?=(etc|opt|var)/)", f"{self.root}/", text)

    def configure(self, text: str) -> None:
        """Add the settings to node.toml, as an operator would in an editor."""
        file = self.root / "etc/raftcoord/node.toml"
        sections = tomllib.loads(file.read_text()) if file.exists() else {}
        for name, keys in tomllib.loads(self.localize(text)).items():
            sections.setdefault(name, {}).update(keys)
        file.write_text("".join(f"{name} = {_toml(keys)}\n" for name, keys in sections.items()))

    def run(self, script: str, folder: Path) -> None:
        """Run commands in a terminal, and answer yes to a question. Fails if one of them does."""
        log = self.root / "shell.log"
        with ExitStack() as stack:
            ours, theirs = map(stack.enter_context, socket.socketpair())
            keyboard, terminal = (stack.enter_context(open(one, "wb", 0)) for one in os.openpty())
            keyboard.write(b"y\n")
            more = {"HOME": self.root, "PYTHON": sys.executable, "TEST": theirs.fileno()}
            shell = subprocess.Popen(
                ["bash", "-euc", f"{STAND_INS}\n{self.localize(script)}\nsave_variables"],
                cwd=folder,
                env=_environment(self.shell, **more),
                stdin=terminal,
                stdout=stack.enter_context(log.open("w")),
                stderr=subprocess.STDOUT,
                pass_fds=[theirs.fileno()],
            )
            stack.enter_context(shell)
            stack.callback(shell.kill)
            theirs.close()
            programs = {"raftcoord": self._raftcoord, "systemctl": self._systemctl}
            for program, *words in map(shlex.split, stack.enter_context(ours.makefile())):
                with chdir(folder):
                    programs[program](*words)
                ours.send(b"\n")
            assert shell.wait() == 0, f"{self.root.name}: {log.read_text()}"
        assert not self._manager, "--init or --join would apply to later starts"
        self.shell = self._saved_variables()

    def _saved_variables(self) -> dict[str, str]:
        lines = (self.root / "variables").read_text().split("\0")
        return _assignments([line for line in lines if line.startswith("RAFTCOORD_")])

    def _raftcoord(self, *words: str) -> None:
        done = CliRunner().invoke(main, words, env=self._saved_variables(), catch_exceptions=False)
        assert done.exit_code == 0, f"{words}: {done.output}"
        (self.root / "output").write_text(done.stdout)

    def _systemctl(self, *words: str) -> None:
        match words:
            case "set-environment", assignment:
                self._manager |= _assignments([assignment])
            case "unset-environment", name:
                del self._manager[name]
            case "enable", *_, unit:
                assert self._unit(unit)["WantedBy"]
            case "start", unit:
                self._start(self._unit(unit))
            case "stop", "raftcoord" if self.node is not None:
                self.node.stop()
                assert self.node.exit_code == 0, self.node.log_tail()
            case _:
                raise NotImplementedError(f"systemctl {' '.join(words)}")

    def _unit(self, name: str) -> dict[str, list[str]]:
        """Return the values of each setting in an installed unit."""
        file = self.root / "etc/systemd/system" / (name if "." in name else f"{name}.service")
        unit = defaultdict(list)
        for key, value in re.findall(r"^(\w+)=(.*)", self.localize(file.read_text()), re.M):
            unit[key].append(value)
        return unit

    def _start(self, unit: dict[str, list[str]]) -> None:
        for setting, parent in (("StateDirectory", "var/lib"), ("LogsDirectory", "var/log")):
            for name in unit[setting]:
                (self.root / parent / name).mkdir(exist_ok=True)
        lines = [
            line for file in unit["EnvironmentFile"] for line in Path(file).read_text().split()
        ]
        variables = self._manager | _assignments(unit["Environment"] + lines)
        commands = [_expand(line, variables) for line in unit["ExecStart"]]
        folder = Path(*unit["WorkingDirectory"] or [self.root])
        if unit["Type"] == ["oneshot"]:
            for command in commands:
                subprocess.run(command, cwd=folder, env=_environment(variables), check=True)
            return
        assert self.node is None or not self.node.alive
        environment = _environment(
            variables,
            RAFTCOORD_HTTP_PORT=self.port,
            RAFTCOORD_PEERS_PORT=self.port + 10_000,
            RAFTCOORD_RAFT_ELECTION_TIMEOUT=2,  # load on this machine must not cause elections
        )
        self.node = Child(self.root.name, *commands, self.root / "node.log", folder, environment)
        self.node.start()


def _expand(line: str, variables: dict[str, str]) -> list[str]:
    """Split a command line of a unit into arguments, as in systemd.service(5)."""
    arguments = []
    for word in shlex.split(line):
        if re.fullmatch(r"\$\w+", word):
            arguments += variables.get(word[1:], "").split()
        else:
            assert "%" not in word.replace("%%", ""), f"systemd would replace a part of {word}"
            arguments.append(word.replace("%%", "%").replace("$$", "$"))
    return arguments


def _environment(variables: dict[str, str], **more: object) -> dict[str, str]:
    base = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    return base | variables | {name: str(value) for name, value in more.items()}


def _assignments(lines: list[str]) -> dict[str, str]:
    return dict(line.split("=", 1) for line in lines)


def _toml(value: Any) -> str:
    if not isinstance(value, dict):
        return json.dumps(value)
    return "{" + ", ".join(f"{key} = {_toml(one)}" for key, one in value.items()) + "}"
