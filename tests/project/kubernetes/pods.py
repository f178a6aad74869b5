"""Stand-ins for the kubelet and the StatefulSet controller, driven by rendered manifests."""

import base64
import http.client
import itertools
import math
import os
import re
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.cluster.harness import wait_for
from tests.project.kubernetes import network
from tests.project.kubernetes.network import background, run
from tests.project.runner import ROOT

ENDPOINT_DELAY = 2.0
"""Seconds for which the Service still sends connections to a deleted pod."""
IMAGE = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT / "raftcoord"))
"""Folders of this machine that stand in for the image."""
_UNVERIFIED = ssl._create_unverified_context()  # the kubelet does not verify certificates


def environment(container: Any, name: str, namespace: str) -> dict[str, str]:
    """Return a container's variables. References see only earlier ones, as in Kubernetes."""
    fields = {"metadata.name": name, "metadata.namespace": namespace}
    found: dict[str, str] = {}
    for one in container["env"]:
        text = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
        found[one["name"]] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], text)
    return found


class Pod:
    """Process with its own address and root folder, and the user and volumes of its manifest."""

    def __init__(self, name: str, number: int, owner: "StatefulSet") -> None:
        self.name, self.ready, self.deleted_at = name, False, math.inf
        self._spec = owner.pod_spec
        self._container = owner.container
        self.ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        self._variables = environment(self._container, name, owner.namespace)
        self._root = owner.folder / f"root-{number}"
        self._create_root(owner)
        holder = ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"]
        self._sandbox = subprocess.Popen(holder, stdout=subprocess.PIPE)
        assert self._sandbox.stdout is not None
        self._sandbox.stdout.readline()
        self.address = network.attach(self._sandbox.pid, number)
        words = [*self._container.get("command", ["raftcoord"]), *self._container["args"]]
        with (owner.folder / f"{name}.log").open("ab") as log:
            self.process = subprocess.Popen(self._inside(*words), stderr=log)
        background(self._watch)

    def _create_root(self, owner: "StatefulSet") -> None:
        mounts = [(Path(path), path, True) for path in IMAGE if os.path.exists(path)]
        for one in self._container["volumeMounts"]:
            source = owner.volume(self.name, one["name"])
            mounts.append((source, one["mountPath"], one.get("readOnly", False)))
        for source, path, read_only in mounts:
            (target := self._root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
            run("mount", "--bind", *["--read-only"] * read_only, source, target)
        (self._root / "etc/resolv.conf").write_text(network.resolver(owner.namespace))
        (self._root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (self._root / "dev").mkdir(exist_ok=True)
        (self._root / "dev/null").touch()
        run("mount", "--bind", "/dev/null", self._root / "dev/null")
        program = self._root / "raftcoord"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -m raftcoord "$@"\n')
        program.chmod(0o755)

    def _inside(self, *words: str) -> list[str]:
        user = self._spec["securityContext"]
        variables = {"PATH": "/:/usr/bin:/bin", "PYTHONPATH": ROOT, **self._variables}
        return [
            *("nsenter", "-t", str(self._sandbox.pid), "-n", "chroot"),
            f"--userspec={user['runAsUser']}:{user['runAsGroup']}",
            *(f"--groups={user['fsGroup']}", str(self._root), "env", "-i"),
            *(f"{name}={value}" for name, value in variables.items()),
            *words,
        ]

    def execute(self, *words: str, stdin: bytes = b"") -> bytes:
        """Run a command as `kubectl exec` does, and return its output."""
        return subprocess.check_output(self._inside(*words), input=stdin, timeout=120)

    def probe(self, kind: str) -> bool:
        """Run one of the container's probes against the pod's address."""
        probe = self._container[kind]
        get, timeout = probe["httpGet"], probe.get("timeoutSeconds", 1)
        address = self.address, self.ports[get["port"]]
        connection = http.client.HTTPConnection(*address, timeout=timeout)
        if get.get("scheme") == "HTTPS":
            connection = http.client.HTTPSConnection(*address, timeout=timeout, context=_UNVERIFIED)
        with closing(connection):
            try:
                connection.request("GET", get["path"], headers={"Accept": "*/*"})
                return connection.getresponse().status < 400
            except (OSError, http.client.HTTPException):
                return False

    def _watch(self) -> None:
        while self.process.returncode is None and not self.probe("startupProbe"):
            time.sleep(self._container["startupProbe"]["periodSeconds"])
        failures, probe = 0, self._container["readinessProbe"]
        while self.process.returncode is None:
            failures = 0 if self.probe("readinessProbe") else failures + 1
            self.ready = not failures or (self.ready and failures < probe["failureThreshold"])
            time.sleep(probe["periodSeconds"])

    def delete(self, *, force: bool) -> None:
        """Stop the pod within its grace period, or with `force` at once."""
        self.deleted_at = time.monotonic()
        if not force:
            self.execute(*self._container["lifecycle"]["preStop"]["exec"]["command"])
            self.process.terminate()
            deadline = self.deleted_at + self._spec["terminationGracePeriodSeconds"]
            assert self.process.wait(deadline - time.monotonic()) == 0
        for process in (self.process, self._sandbox):
            process.kill()
            process.wait()


class StatefulSet:
    """The pods, volumes, Secrets and Services of the manifests."""

    def __init__(self, folder: Path, manifests: list[Any]) -> None:
        self.folder = folder
        self.objects = {(one["kind"], one["metadata"]["name"]): one for one in manifests}
        own = self.objects["StatefulSet", "raftcoord"]
        self.spec, self.namespace = own["spec"], own["metadata"].get("namespace", "default")
        self.pod_spec = self.spec["template"]["spec"]
        (self.container,) = self.pod_spec["containers"]
        self.pods: dict[str, Pod] = {}
        self.claims: dict[str, Path] = {}
        self._secrets = {one["name"]: one["secret"] for one in self.pod_spec["volumes"]}
        self._group = self.pod_spec["securityContext"]["fsGroup"]
        self._numbers = itertools.count(2)
        (self.port,) = self.objects["Service", "raftcoord"]["spec"]["ports"]
        data = self.objects["Secret", "raftcoord"]["data"]
        self.write_secret("raftcoord", {key: base64.b64decode(data[key]) for key in data})
        network.create_hub(folder)
        background(network.serve_dns, self._records)
        background(network.serve_service, self.port["port"], self._endpoints)

    def _records(self) -> dict[str, str]:
        domain, service = f"{self.namespace}.svc.cluster.local", self.spec["serviceName"]
        always = self.objects["Service", service]["spec"].get("publishNotReadyAddresses")
        pods = [pod for pod in list(self.pods.values()) if always or pod.ready]
        records = {f"{pod.name}.{service}.{domain}": pod.address for pod in pods}
        return {**records, f"raftcoord.{domain}": network.HUB}

    def _endpoints(self) -> list[tuple[str, int]]:
        return [
            (pod.address, pod.ports[self.port["targetPort"]])
            for pod in list(self.pods.values())
            if pod.ready and time.monotonic() < pod.deleted_at + ENDPOINT_DELAY
        ]

    def write_secret(self, name: str, files: dict[str, bytes]) -> None:
        """Replace a Secret's files by switching a symbolic link, as the kubelet does."""
        (mode,) = [s["defaultMode"] for s in self._secrets.values() if s["secretName"] == name]
        folder = self.folder / name
        (version := folder / f"..{time.monotonic_ns()}").mkdir(parents=True)
        for key, data in files.items():
            (version / key).write_bytes(data)
            (version / key).chmod(mode)
            os.chown(version / key, 0, self._group)
            if not (folder / key).is_symlink():
                (folder / key).symlink_to(f"..data/{key}")
        (folder / "..next").symlink_to(version.name)
        (folder / "..next").rename(folder / "..data")

    def volume(self, pod: str, name: str) -> Path:
        """Return the folder of a volume. A pod without a claim gets an empty one."""
        if name in self._secrets:
            return Path(self.folder, self._secrets[name]["secretName"])
        assert [name] == [one["metadata"]["name"] for one in self.spec["volumeClaimTemplates"]]
        if pod not in self.claims:
            folder = self.claims[pod] = Path(tempfile.mkdtemp(prefix=pod, dir=self.folder))
            (folder / "lost+found").mkdir(0o700)
            os.chown(folder, 0, self._group)
            folder.chmod(0o2775)
        return self.claims[pod]

    def create(self, *names: str) -> None:
        """Start pods, each with a new address."""
        for name in names:
            self.pods[name] = Pod(name, next(self._numbers), self)
            if self.spec.get("podManagementPolicy") != "Parallel":
                self.wait_until_ready()

    def delete(self, *names: str, force: bool = False) -> None:
        """Stop pods, and keep their volumes."""
        for name in names:
            self.pods[name].delete(force=force)
            del self.pods[name]

    def wait_until_ready(self) -> None:
        """Wait for the readiness probes. No container may exit or fail its liveness probe."""
        for pod in self.pods.values():
            wait_for(lambda pod=pod: pod.ready or pod.process.poll(), f"{pod.name} is ready", 90)
            assert pod.probe("livenessProbe"), pod.name

    def roll(self) -> None:
        """Replace the pods as `kubectl rollout restart` does."""
        for name in sorted(self.pods, reverse=True):
            self.delete(name)
            self.create(name)
            self.wait_until_ready()
            time.sleep(self.spec["minReadySeconds"] / network.SPEEDUP)
