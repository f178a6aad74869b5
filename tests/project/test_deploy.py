"""Check the sample configuration, the Dockerfile and the compose file in docs/deploy.

No container engine is needed: the build steps run in a virtual environment, and the services run as
local processes. Run this module to regenerate node.toml.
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
from contextlib import ExitStack, closing
from pathlib import Path
from textwrap import fill
from typing import Any

import pytest
import yaml

from cluster.harness.nodes import Members
from raftcoord.client import Client
from raftcoord.local.data.layout import free_port
from raftcoord.server.config.config import Config, load
from raftcoord.server.config.keys import Key
from raftcoord.server.config.sections import KEYS
from raftcoord.server.flow import departure
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import download
from tests.contrib.harness.environment import Environment
from tests.contrib.harness.servers import Server
from tests.project.runner import ROOT
from tests.released import V0_8_0, released_build

DEPLOY = ROOT / "docs" / "deploy"
REQUIRED = {
    "node.id": "n1",
    "node.data": "/var/lib/raftcoord",
    "cluster.name": "orders",
    "peers.secret_file": "secret",
}
"""Sample values for required keys."""
OPTIONAL = {
    "tls.cert_file": "tls/n1.pem",
    "tls.key_file": "tls/n1.key",
    "tls.ca_file": "tls/ca.pem",
    "tls.clients_ca_file": "tls/clients.pem",
    "cluster.domain": "raft.example.com",
    "cluster.initial": ("n1", "n2", "n3"),
    "audit.file": "audit.log",
    "callbacks.secret_file": "callbacks.secret",
    "telemetry.endpoint": "http://127.0.0.1:4318",
}
"""Sample values for optional keys without a default."""
HEAD = """\
# Sample configuration with every key. Commented keys are optional, and show their default or an
# example. docs/reference/configuration.md explains overrides and units.
"""
MEMBERS = """
# Peer and HTTP addresses of all members, including this node. Identical on every node.
[cluster.members]
n1 = { peer = "10.0.0.1:18080", http = "10.0.0.1:8080" }
n2 = { peer = "10.0.0.2:18080", http = "10.0.0.2:8080" }
n3 = { peer = "10.0.0.3:18080", http = "10.0.0.3:8080" }
"""


_COMMENT: Any = {"initial_indent": "# ", "subsequent_indent": "# ", "break_on_hyphens": False}


def _line(name: str, key: Key) -> str:
    value = REQUIRED.get(name, OPTIONAL.get(name, key.default))
    assert value is not None, f"{name} has no default, and needs an example here"
    text = json.dumps(list(value) if isinstance(value, tuple) else value)
    mark = "" if name in REQUIRED else "# "
    comment = f"{key.help[0].upper()}{key.help[1:]}. Allowed: {key.allowed}."
    return f"\n{fill(comment, 100, **_COMMENT)}\n{mark}{key.name} = {text}\n"


def sample_config() -> str:
    """Generate the text of node.toml from the table of configuration keys."""
    text, section = HEAD, ""
    for name, key in sorted(KEYS.items(), key=lambda item: item[1].section == "cluster"):
        if key.section != section:
            section = key.section
            text += f"\n[{section}]"
        text += _line(name, key)
    return text + MEMBERS


def test_sample_config_lists_every_key(tmp_path: Path) -> None:
    """If this fails, run `python -m tests.project.test_deploy` to regenerate the file."""
    assert (DEPLOY / "node.toml").read_text() == sample_config()
    (tmp_path / "secret").write_text("0123456789abcdef")
    (tmp_path / "node.toml").write_text(sample_config())
    found = load(str(tmp_path / "node.toml"), {})
    assert found == Config(
        "n1", "/var/lib/raftcoord", "orders", found.members, peers=found.peers
    ), "the commented keys must keep their defaults"
    assert list(found.members) == ["n1", "n2", "n3"]
    everything = re.sub(r"^# (\w+ = )", r"\1", sample_config(), flags=re.M)
    sections = tomllib.loads(everything)
    assert {f"{section}.{name}" for section, keys in sections.items() for name in keys} == {
        *KEYS,
        "cluster.members",
    }


# Containers.


def compose() -> dict[str, Any]:
    """Parse compose.yaml, with its anchors resolved."""
    found: dict[str, Any] = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    return found


def image() -> list[tuple[str, str]]:
    """Return the Dockerfile as (instruction, arguments) pairs."""
    text = (DEPLOY / "Dockerfile").read_text().replace("\\\n", " ")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    return [(word, rest.strip()) for word, _, rest in (line.partition(" ") for line in lines)]


class Containers:
    """Local processes with the commands, variables and files of the services in compose.yaml."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.services = compose()["services"]
        self.port = free_port(3)
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        (folder / "members").write_text("0123456789abcdef" * 4)
        text = (DEPLOY / "cluster.toml").read_text().replace("/run/secrets/", "")
        for name in self.services:  # map container addresses to local ports
            text = text.replace(f"{name}:18080", f"127.0.0.1:{self.port_of(name) + 10_000}")
            text = text.replace(f"{name}:8080", f"127.0.0.1:{self.port_of(name)}")
        (folder / "cluster.toml").write_text(text)

    def port_of(self, name: str) -> int:
        return self.port + sorted(self.services).index(name)

    def start(self, name: str, *, command: str = "", build: Path = ROOT) -> None:
        service = self.services[name]
        words = shlex.split(command or service["command"])
        mounted = dict(volume.split(":")[1::-1] for volume in service["volumes"])
        config = words[words.index("--config") + 1]
        assert mounted[config] == "./cluster.toml"
        words[words.index("--config") + 1] = str(self.folder / "cluster.toml")
        assert mounted["/var/lib/raftcoord"] == name
        here = {
            "RAFTCOORD_NODE_DATA": str(self.folder / name),
            "RAFTCOORD_HTTP_PORT": str(self.port_of(name)),
            "RAFTCOORD_PEERS_PORT": str(self.port_of(name) + 10_000),
        }
        self.running[name] = subprocess.Popen(
            [sys.executable, "-m", "raftcoord", *words],
            cwd=build,
            env={**os.environ, **service["environment"], **here},
            stderr=(self.folder / f"{name}.log").open("ab"),
        )

    def stop(self, name: str) -> int:
        process = self.running.pop(name)
        process.send_signal(signal.SIGTERM)
        grace = self.services[name]["stop_grace_period"]
        return process.wait(int(grace.removesuffix("s")))

    def close(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()

    def wait_until_ready(self) -> None:
        members = Members({name: f"127.0.0.1:{self.port_of(name)}" for name in self.services})
        wait_for(members.ready, "all nodes to be ready")

    def lock(self) -> int:
        """Take a lock without a credential, and return its token."""
        with Client(f"127.0.0.1:{self.port}") as client, client.lock("a", ttl=60) as grant:
            return grant.token

    def healthy(self, name: str) -> bool:
        """Run the image's health check against the node."""
        (check,) = [rest for word, rest in image() if word == "HEALTHCHECK"]
        words = json.loads(check[check.index("CMD") + 3 :])
        words = [word.replace(":8080", f":{self.port_of(name)}") for word in words]
        # The check must ignore a proxy that the container engine sets.
        proxied = {**os.environ, "http_proxy": "http://127.0.0.1:1"}
        command = [sys.executable, *words[1:]]
        done = subprocess.run(command, env=proxied, capture_output=True, timeout=120)
        return done.returncode == 0


@pytest.mark.slow
def test_compose_services_form_a_cluster(tmp_path: Path) -> None:
    """They do so again after `docker compose down --volumes`, and with higher tokens."""
    tokens = []
    with closing(Containers(tmp_path)) as nodes:
        for _ in range(2):
            for name in nodes.services:
                nodes.start(name)
            nodes.wait_until_ready()  # each health check is a process
            for name in nodes.services:
                wait_for(lambda name=name: nodes.healthy(name), f"{name} is healthy", 60)
            found = json.loads(download(nodes.port, "/v1/cluster"))
            assert [member["id"] for member in found["members"]] == ["n1", "n2", "n3"]
            tokens.append(nodes.lock())
            assert [nodes.stop(name) for name in nodes.services] == [0, 0, 0]
            for name in nodes.services:
                shutil.rmtree(tmp_path / name)
        assert not nodes.healthy("n1")
    assert tokens[0] < tokens[1]
    for line in (tmp_path / "n1.log").read_text().splitlines():
        assert json.loads(line)["node"] == "n1"


@pytest.mark.slow
def test_compose_services_continue_a_cluster_of_0_8_0(tmp_path: Path) -> None:
    """Its containers mount the present cluster.toml. One loses its volume in the upgrade."""
    first_start = "serve --init --config /etc/raftcoord/cluster.toml"
    with closing(Containers(tmp_path)) as nodes:
        for name in nodes.services:
            nodes.start(name, command=first_start, build=released_build(V0_8_0))
        nodes.wait_until_ready()
        token = nodes.lock()
        for name in nodes.services:
            assert nodes.stop(name) == 0
            if name == "n3":
                shutil.rmtree(tmp_path / name)
            nodes.start(name)
            nodes.wait_until_ready()
        assert nodes.lock() == token + 1


def test_compose_file_matches_the_image() -> None:
    found, instructions = compose(), image()
    ports = next(rest for word, rest in instructions if word == "EXPOSE").split()
    (user,) = [rest for word, rest in instructions if word == "USER"]
    (folder,) = [rest for word, rest in instructions if word == "VOLUME"]
    made = next(rest for word, rest in instructions if word == "RUN" and rest.startswith("install"))
    assert made == f"install -d -o {user} -m 700 {folder}"
    for name, service in found["services"].items():
        build = service["build"]
        assert (DEPLOY / build["context"] / build["dockerfile"]).samefile(DEPLOY / "Dockerfile")
        assert service["ports"][0].split(":")[-1] in ports
        assert f"{name}:{folder}" in service["volumes"]
        assert name in found["volumes"]
        assert set(service["secrets"]) == set(found["secrets"])
    copied = [
        rest.split()[:-1] for word, rest in instructions if word == "COPY" and "--from" not in rest
    ]
    assert all((ROOT / path).exists() for paths in copied for path in paths)


def test_unit_and_compose_file_allow_the_longest_stop() -> None:
    folder = ROOT / "docs/deploy"
    unit = re.findall(r"TimeoutStopSec=(\d+)", (folder / "raftcoord.service").read_text())
    services = re.findall(r"stop_grace_period: (\d+)s", (folder / "compose.yaml").read_text())
    assert min(int(unit[0]), *map(int, services)) >= departure.TIMEOUT + 5


def test_no_two_services_build_the_same_tag() -> None:
    """Compose builds them concurrently, and Docker's containerd store rejects the second export."""
    services = compose()["services"]
    tags = [service.get("image", name) for name, service in services.items() if "build" in service]
    assert len(set(tags)) == len(tags)


def test_image_uses_the_newest_python_that_ci_tests() -> None:
    (versions,) = re.findall(r"versions=\((.*)\)", (ROOT / ".ci" / "install").read_text())
    tested = re.findall(r"\b3\.(\d+)\b", versions)
    bases = {rest.split()[0] for word, rest in image() if word == "FROM"}
    assert bases == {f"python:3.{max(map(int, tested))}-slim"}


@pytest.mark.slow
def test_dockerfile_steps_succeed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PIP_COMPILE", "0")  # most installed modules are never imported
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
    expect_recovery_runs(program, tmp_path / "recover.log")


def expect_recovery_runs(program: Path, log: Path) -> None:
    """Run `tx recover --follow` without this machine's libpq, until it has reached the database."""
    with ExitStack() as running:
        server = running.enter_context(closing(Server()))
        cluster = running.enter_context(MemoryCluster())
        words = ["tx", "recover", "--follow", "--dsn", server.dsn, "--nodes", cluster.address]
        errors = running.enter_context(log.open("w"))
        variables = {"PSYCOPG_IMPL": "binary"}
        process = subprocess.Popen([program, *words], cwd=log.parent, env=variables, stderr=errors)
        running.enter_context(process)
        running.callback(process.kill)

        def is_connected() -> bool:
            assert process.poll() is None, log.read_text()
            others = "backend_type = 'client backend' AND pid <> pg_backend_pid() AND query <> ''"
            return bool(server.do(f"SELECT 1 FROM pg_stat_activity WHERE {others}"))

        wait_for(is_connected, "the recovery queries the database")
        assert not log.read_text()


if __name__ == "__main__":
    (DEPLOY / "node.toml").write_text(sample_config())
