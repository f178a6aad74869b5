"""What is there for operators to start from: every key in one file, and three nodes in containers.

What an engine for containers would do is done without one: the steps of the image in an environment
of its own, and the commands of the nodes with their variables, on this machine.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
import urllib.request
from pathlib import Path
from textwrap import fill
from typing import Any

import pytest
import yaml

from cluster.places import free_port
from raftcoord.server.config.config import Config, load
from raftcoord.server.config.keys import KEYS, Key
from tests.cluster.harness import wait_for
from tests.contrib.environment import Environment
from tests.house.runner import ROOT

DEPLOY = ROOT / "docs" / "deploy"
SAMPLES = {
    "node.id": "n1",
    "node.data": "/var/lib/raftcoord",
    "cluster.name": "orders",
    "peers.secret_file": "secret",
}
"""Keys without which no node starts."""
ELSE = {
    "tls.cert_file": "tls/n1.pem",
    "tls.key_file": "tls/n1.key",
    "tls.ca_file": "tls/ca.pem",
    "tls.clients_ca_file": "tls/clients.pem",
    "audit.file": "audit.log",
    "callbacks.secret_file": "callbacks.secret",
    "telemetry.endpoint": "http://127.0.0.1:4318",
}
"""Keys that have no default, and are not needed."""
HEAD = """\
# A node's configuration, with every key there is. Those behind a # have their default, or none, and
# can be left out. The environment and flags win over what stands here: http.port is also
# RAFTCOORD_HTTP_PORT, and --http-port. Paths begin where this file is. Times and sizes may have a
# unit: "500ms", "16MiB".
"""
MEMBERS = """
# The same on all nodes, this one among them: where each listens for the others, and for callers.
[cluster.members]
n1 = { peer = "10.0.0.1:18080", http = "10.0.0.1:8080" }
n2 = { peer = "10.0.0.2:18080", http = "10.0.0.2:8080" }
n3 = { peer = "10.0.0.3:18080", http = "10.0.0.3:8080" }
"""


_COMMENT: Any = {"initial_indent": "# ", "subsequent_indent": "# ", "break_on_hyphens": False}


def _line(name: str, key: Key) -> str:
    value = SAMPLES.get(name, ELSE.get(name, key.default))
    assert value is not None, f"{name} has no default, and needs an example here"
    text = json.dumps(list(value) if isinstance(value, tuple) else value)
    mark = "" if name in SAMPLES else "# "
    said = f"{key.help[0].upper()}{key.help[1:]}. Allowed: {key.allowed}."
    return f"\n{fill(said, 100, **_COMMENT)}\n{mark}{key.name} = {text}\n"


def written() -> str:
    """The file, as the keys say that it has to be."""
    text, section = HEAD, ""
    for name, key in sorted(KEYS.items(), key=lambda item: item[1].section == "cluster"):
        if key.section != section:
            section = key.section
            text += f"\n[{section}]"
        text += _line(name, key)
    return text + MEMBERS


def test_every_key_stands_in_the_example(tmp_path: Path) -> None:
    """`python -m tests.house.test_deploy` writes it anew."""
    assert (DEPLOY / "node.toml").read_text() == written()
    (tmp_path / "secret").write_text("0123456789abcdef")
    (tmp_path / "node.toml").write_text(written())
    found = load(str(tmp_path / "node.toml"), {})
    assert found == Config(
        "n1", "/var/lib/raftcoord", "orders", found.members, peers=found.peers
    ), "what stands behind a # is the default"
    assert list(found.members) == ["n1", "n2", "n3"]
    everything = re.sub(r"^# (\w+ = )", r"\1", written(), flags=re.M)
    sections = tomllib.loads(everything)
    assert {f"{section}.{name}" for section, keys in sections.items() for name in keys} == {
        *KEYS,
        "cluster.members",
    }


# Containers.


def compose() -> dict[str, Any]:
    """The file, with what is written once in all that refer to it."""
    found: dict[str, Any] = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    return found


def image() -> list[tuple[str, str]]:
    """The instructions of the image: (word, rest)."""
    text = (DEPLOY / "Dockerfile").read_text().replace("\\\n", " ")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    return [(word, rest.strip()) for word, _, rest in (line.partition(" ") for line in lines)]


def environment(service: dict[str, Any], *, first: bool) -> dict[str, str]:
    """What an engine makes of `environment`; one that is not set is empty."""
    said: dict[str, str] = service["environment"]
    found = {name: re.sub(r"\$\{FIRST:-\}", "yes" * first, value) for name, value in said.items()}
    assert "$" not in "".join(found.values())
    return found


class Containers:
    """The nodes of compose.yaml as processes, with the same words, variables and files."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.services = compose()["services"]
        self.port = free_port(3)
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        (folder / "members").write_text("0123456789abcdef" * 4)
        text = (DEPLOY / "cluster.toml").read_text().replace("/run/secrets/", "")
        for name in self.services:  # the network's names and its ports are this machine's
            text = text.replace(f"{name}:18080", f"127.0.0.1:{self.place(name) + 10_000}")
            text = text.replace(f"{name}:8080", f"127.0.0.1:{self.place(name)}")
        (folder / "cluster.toml").write_text(text)

    def place(self, name: str) -> int:
        return self.port + sorted(self.services).index(name)

    def start(self, name: str, *, first: bool) -> None:
        service = self.services[name]
        words = shlex.split(service["command"])
        mounted = dict(volume.split(":")[1::-1] for volume in service["volumes"])
        config = words[words.index("--config") + 1]
        assert mounted[config] == "./cluster.toml"
        words[words.index("--config") + 1] = str(self.folder / "cluster.toml")
        assert mounted["/var/lib/raftcoord"] == name
        here = {
            "RAFTCOORD_NODE_DATA": str(self.folder / name),
            "RAFTCOORD_HTTP_PORT": str(self.place(name)),
            "RAFTCOORD_PEERS_PORT": str(self.place(name) + 10_000),
        }
        self.running[name] = subprocess.Popen(
            [sys.executable, "-m", "raftcoord", *words],
            cwd=ROOT,
            env={**os.environ, **environment(service, first=first), **here},
            stderr=(self.folder / f"{name}.log").open("ab"),
        )

    def stop(self, name: str) -> int:
        process = self.running.pop(name)
        process.send_signal(signal.SIGTERM)
        grace = self.services[name]["stop_grace_period"]
        return process.wait(int(grace.removesuffix("s")))

    def healthy(self, name: str) -> bool:
        """What the image's check says."""
        (check,) = [rest for word, rest in image() if word == "HEALTHCHECK"]
        words = json.loads(check[check.index("CMD") + 3 :])
        words = [word.replace(":8080", f":{self.place(name)}") for word in words]
        # Whatever proxy an engine gives its containers, it is not asked.
        proxied = {**os.environ, "http_proxy": "http://127.0.0.1:1"}
        command = [sys.executable, *words[1:]]
        done = subprocess.run(command, env=proxied, capture_output=True, timeout=120)
        return done.returncode == 0


def test_the_nodes_of_the_compose_file_are_a_cluster(tmp_path: Path) -> None:
    nodes = Containers(tmp_path)
    try:
        for first in (True, False):
            for name in nodes.services:
                nodes.start(name, first=first)
            for name in nodes.services:
                wait_for(lambda name=name: nodes.healthy(name), f"{name} is healthy", 60)
            url = f"http://127.0.0.1:{nodes.port}/v1/cluster"
            with urllib.request.urlopen(url, timeout=60) as answer:
                found = json.load(answer)
            assert [member["id"] for member in found["members"]] == ["n1", "n2", "n3"]
            assert [nodes.stop(name) for name in list(nodes.running)] == [0, 0, 0]
        assert not nodes.healthy("n1")
    finally:
        for process in nodes.running.values():
            process.kill()
            process.wait()
    for line in (tmp_path / "n1.log").read_text().splitlines():
        assert json.loads(line)["node"] == "n1"


def test_the_compose_file_fits_the_image() -> None:
    found, said = compose(), image()
    ports = next(rest for word, rest in said if word == "EXPOSE").split()
    (user,) = [rest for word, rest in said if word == "USER"]
    (folder,) = [rest for word, rest in said if word == "VOLUME"]
    made = next(rest for word, rest in said if word == "RUN" and rest.startswith("install"))
    assert made == f"install -d -o {user} -m 700 {folder}"
    for name, service in found["services"].items():
        build = service["build"]
        assert (DEPLOY / build["context"] / build["dockerfile"]).samefile(DEPLOY / "Dockerfile")
        assert service["ports"][0].split(":")[-1] in ports
        assert f"{name}:{folder}" in service["volumes"]
        assert name in found["volumes"]
        assert set(service["secrets"]) == set(found["secrets"])
    copied = [rest.split()[:-1] for word, rest in said if word == "COPY" and "--from" not in rest]
    assert all((ROOT / path).exists() for paths in copied for path in paths)


@pytest.mark.slow
def test_the_steps_of_the_image_can_be_done(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "environment")
    (tmp_path / "source").mkdir()
    for word, rest in image():
        if word == "COPY" and "--from" not in rest:
            *paths, target = rest.split()
            for path in paths:
                there = tmp_path / target.strip("/")
                if (ROOT / path).is_dir():
                    shutil.copytree(ROOT / path, there)
                else:
                    shutil.copy(ROOT / path, there)
        elif word == "RUN" and rest.startswith("pip "):
            step = rest.replace("/wheel", f"{tmp_path}/wheel").replace(
                "/source", f"{tmp_path}/source"
            )
            step = step.replace("pip ", f"{environment.python} -m pip -q ", 1)
            subprocess.run(["sh", "-euc", step], cwd=tmp_path, check=True, timeout=300)
    (entry,) = [json.loads(rest) for word, rest in image() if word == "ENTRYPOINT"]
    program = environment.folder / "bin" / entry[0]
    done = subprocess.run([program, "serve", "--help"], capture_output=True, text=True, timeout=60)
    assert (done.returncode, "--telemetry-endpoint" in done.stdout) == (0, True), done.stderr
    environment.run("-c", "import uvloop, opentelemetry.exporter.otlp.proto.http")


if __name__ == "__main__":
    (DEPLOY / "node.toml").write_text(written())
