"""Stand-in for the kubelet, driven by a pod's template."""

import http.client
import math
import os
import re
import ssl
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.project.kubernetes import network
from tests.project.kubernetes.network import background, run
from tests.project.runner import ROOT

if TYPE_CHECKING:
    from tests.project.kubernetes.statefulset import StatefulSet

BASE_IMAGE = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix)
"""Folders of this machine that stand in for the image, besides the package raftcoord."""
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
    """Process with its own address and root folder, and the user and volumes of its manifest.

    It runs this checkout, or another build if the image's name is the path of its folder.
    """

    def __init__(self, name: str, number: int, template: Any, owner: "StatefulSet") -> None:
        self.name, self.template, self.is_gone = name, template, False
        self.ready_since = self.deleted_at = math.inf
        self._spec = template["spec"]
        (self._container,) = self._spec["containers"]
        image = Path(self._container["image"])
        self._build = image if image.is_absolute() else ROOT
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

    @property
    def ready(self) -> bool:
        return self.ready_since < math.inf

    def _create_root(self, owner: "StatefulSet") -> None:
        mounts = [(Path(path), path, True) for path in BASE_IMAGE if os.path.exists(path)]
        mounts.append((self._build / "raftcoord", "/app/raftcoord", True))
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
        variables = {"PATH": "/:/usr/bin:/bin", "PYTHONPATH": "/app", **self._variables}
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

    def _is_running(self) -> bool:
        status = self.process.poll()
        assert status is None or self.deleted_at < math.inf, f"{self.name} exited with {status}"
        return status is None

    def _watch(self) -> None:
        while self._is_running() and not self.probe("startupProbe"):
            time.sleep(self._container["startupProbe"]["periodSeconds"])
        failures, probe = 0, self._container["readinessProbe"]
        while self._is_running():
            failures = 0 if self.probe("readinessProbe") else failures + 1
            if not failures:
                self.ready_since = min(self.ready_since, time.monotonic())
            elif failures >= probe["failureThreshold"]:
                self.ready_since = math.inf
            time.sleep(probe["periodSeconds"])

    def delete(self, *, force: bool) -> None:
        """Begin to stop the pod, which must exit within its grace period; with `force`, kill it."""
        self.deleted_at = time.monotonic()
        background(self._terminate, force)

    def _terminate(self, force: bool) -> None:
        if not force:
            self.execute(*self._container["lifecycle"]["preStop"]["exec"]["command"])
            self.process.terminate()
            deadline = self.deleted_at + self._spec["terminationGracePeriodSeconds"]
            status = self.process.wait(deadline - time.monotonic())
            assert status == 0, f"{self.name} exited with {status}"
        for process in (self.process, self._sandbox):
            process.kill()
            process.wait()
        self.is_gone = True
