"""A stand-in for systemctl, which a host runs as root. It imports only the standard library.

A service gets the user, the folders and the mounts that its unit names (systemd.exec(5)). It is not
restarted, so that a test notices its exit.
"""

import json
import os
import pwd
import re
import shlex
import signal
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

STATE = Path("/run/services")
MANAGER = STATE / "environment.json"
STOP_TIMEOUT = 75
_FOLDERS = {"StateDirectory": "/var/lib", "LogsDirectory": "/var/log"}


def main(*words):
    manager = json.loads(MANAGER.read_text()) if MANAGER.exists() else {}
    match words:
        case "set-environment", assignment:
            MANAGER.write_text(json.dumps(manager | _assignments([assignment])))
        case "unset-environment", name:
            manager.pop(name, None)
            MANAGER.write_text(json.dumps(manager))
        case "enable", *_, name:
            assert _unit(name)["WantedBy"]
        case "start", name:
            _start(name, manager)
        case ("stop", name) | ("disable", "--now", name):
            _stop(name)
        case "restart", name:
            _stop(name)
            _start(name, manager)
        case _:
            raise NotImplementedError(f"systemctl {' '.join(words)}")


def _unit(name):
    """Return the values of each setting in an installed unit."""
    file = Path("/etc/systemd/system", name if "." in name else f"{name}.service")
    unit = defaultdict(list)
    for key, value in re.findall(r"^(\w+)=(.*)", file.read_text(), re.M):
        unit[key].append(value)
    return unit


def _is_running(name):
    return (STATE / f"{name}.pid").exists() and not (STATE / f"{name}.status").exists()


def _start(name, manager):
    if _is_running(name):
        return
    unit = _unit(name)
    lines = [
        line for file in unit["EnvironmentFile"] for line in Path(file).read_text().split("\n")
    ]
    variables = manager | _assignments(unit["Environment"] + lines)
    (command,) = (_expand(line, variables) for line in unit["ExecStart"])
    sandboxed = ["unshare", "--mount", "sh", "-ec", _sandbox(unit), "sh", *command]
    # Load on this machine must not cause elections.
    environment = {"PATH": os.environ["PATH"], "RAFTCOORD_RAFT_ELECTION_TIMEOUT": "2"} | variables
    if unit["Type"] == ["oneshot"]:
        subprocess.run(sandboxed, env=environment, check=True)
        return
    pid, status = STATE / f"{name}.pid", STATE / f"{name}.status"
    pid.unlink(missing_ok=True)
    status.unlink(missing_ok=True)
    # The parent stays, to record the exit status.
    parent = f'"$@" & echo $! > {pid}.new; mv {pid}.new {pid}; wait $!; echo $? > {status}'
    with open(f"/var/log/{name}.journal", "a") as journal:
        subprocess.Popen(
            ["sh", "-c", parent, "sh", *sandboxed],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=journal,
            stderr=journal,
            start_new_session=True,
        )
    _wait_for(pid.exists)


def _sandbox(unit):
    """Return a script that sets up the unit's mounts, and runs its arguments as the unit's user."""
    is_dynamic = unit["DynamicUser"] == ["yes"]
    assert is_dynamic or unit["ProtectSystem"] == ["strict"]
    assert is_dynamic or unit["PrivateTmp"] == ["yes"]
    assert unit["ProtectHome"] == ["yes"]
    user = pwd.getpwnam("nobody" if is_dynamic else unit["User"][0])
    lines = []
    for setting, parent in _FOLDERS.items():
        for folder in (Path(parent, name) for name in unit[setting]):
            folder.mkdir(mode=0o700, exist_ok=True)
            if folder.stat().st_uid != user.pw_uid:
                lines.append(f"chown -R {user.pw_uid}:{user.pw_gid} {folder}")
            lines.append(f"mount --bind {folder} {folder}")
    lines += ["mount -t tmpfs none /tmp", "mount -t tmpfs -o ro,mode=0 none /root"]
    read_only = ("/etc", "/opt", "/var/lib", "/var/log", "/")
    lines += [f"mount -o remount,bind,ro {folder}" for folder in read_only]
    lines += [
        f"cd {(unit['WorkingDirectory'] or ['/'])[0]}",
        f"umask {(unit['UMask'] or ['22'])[0]}",
    ]
    ids = f"--reuid {user.pw_uid} --regid {user.pw_gid} --clear-groups"
    return "\n".join([*lines, f'exec setpriv {ids} --no-new-privs "$@"'])


def _stop(name):
    _unit(name)
    if _is_running(name):
        status = STATE / f"{name}.status"
        os.kill(int((STATE / f"{name}.pid").read_text()), signal.SIGTERM)
        _wait_for(lambda: status.exists() and status.read_text())
        assert status.read_text() == "0\n", f"{name} has exited with {status.read_text()}"


def _wait_for(condition):
    deadline = time.monotonic() + STOP_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def _expand(line, variables):
    """Split a command line of a unit into arguments, as in systemd.service(5)."""
    arguments = []
    for word in shlex.split(line):
        if re.fullmatch(r"\$\w+", word):
            arguments += variables.get(word[1:], "").split()
        else:
            assert "%" not in word.replace("%%", ""), f"systemd would replace a part of {word}"
            arguments.append(word.replace("%%", "%").replace("$$", "$"))
    return arguments


def _assignments(lines):
    return dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))


if __name__ == "__main__":
    main(*sys.argv[1:])
