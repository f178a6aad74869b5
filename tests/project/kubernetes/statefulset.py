"""Stand-in for a Kubernetes cluster that runs the StatefulSet of the rendered manifests."""

import base64
import copy
import itertools
import math
import os
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.cluster.harness import wait_for
from tests.project.kubernetes import network
from tests.project.kubernetes.controller import PodState, Version, reconcile
from tests.project.kubernetes.network import background, run
from tests.project.kubernetes.pods import Pod

ENDPOINT_DELAY = 2.0
"""Seconds for which the Service still sends connections to a deleted pod."""
PATIENCE = 300.0
"""Seconds to wait for a rollout or for the end of a pod."""


class StatefulSet:
    """The pods, volumes, Secrets and Services of the manifests.

    Attributes:
        pods: replaced on every change, so that other threads can iterate over it.
        unschedulable: names of the pods for which no machine is free.
    """

    def __init__(self, folder: Path, manifests: list[Any], version: Version) -> None:
        self.folder, self.version = folder, version
        self.unschedulable: set[str] = set()
        self._lock = threading.Lock()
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
        # Keep the volumes in memory, because a stall of the shared disk would hit all pods.
        (folder / "volumes").mkdir()
        run("mount", "-t", "tmpfs", "tmpfs", folder / "volumes")
        self.dns = network.DnsCache(self._records, network.DNS_CACHE)
        background(network.serve_dns, self.dns)
        background(network.serve_service, self.port["port"], self._endpoints)

    @property
    def names(self) -> list[str]:
        """Names of the pods that should exist."""
        return [f"raftcoord-{ordinal}" for ordinal in range(self.spec["replicas"])]

    def _records(self) -> dict[str, str]:
        domain, service = f"{self.namespace}.svc.cluster.local", self.spec["serviceName"]
        always = self.objects["Service", service]["spec"].get("publishNotReadyAddresses")
        pods = [pod for pod in self.pods.values() if always or pod.ready]
        records = {f"{pod.name}.{service}.{domain}": pod.address for pod in pods}
        return {**records, f"raftcoord.{domain}": network.HUB}

    def _endpoints(self) -> list[tuple[str, int]]:
        """Return the ready pods. As in kube-proxy, terminating ones are the last resort."""
        serving = [pod for pod in self.pods.values() if pod.ready]
        staying = [pod for pod in serving if time.monotonic() < pod.deleted_at + ENDPOINT_DELAY]
        return [(pod.address, pod.ports[self.port["targetPort"]]) for pod in staying or serving]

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
            folder = self.claims[pod] = Path(tempfile.mkdtemp(dir=self.folder / "volumes"))
            (folder / "lost+found").mkdir(0o700)
            os.chown(folder, 0, self._group)
            folder.chmod(0o2775)
        return self.claims[pod]

    @contextmanager
    def apply(self) -> Iterator[None]:
        """Make the block's changes visible to the controller all at once."""
        with self._lock:
            yield

    def scale(self, replicas: int) -> None:
        """Do what `kubectl scale` does, and wait until the surplus pods are gone."""
        self.spec["replicas"] = replicas
        wait_for(lambda: self.pods.keys() <= set(self.names), "surplus pods are gone", PATIENCE)

    def restart(self) -> None:
        """Do what `kubectl rollout restart` does."""
        annotations = {"kubectl.kubernetes.io/restartedAt": str(time.time())}
        with self.apply():
            self.spec["template"]["metadata"]["annotations"] = annotations

    def delete(self, *names: str, force: bool = False) -> None:
        """Do what `kubectl delete pod` does: signal all, and wait until they are gone."""
        with self.apply():
            pods = [self.pods[name] for name in names]
            for pod in pods:
                pod.delete(force=force)
        wait_for(lambda: all(pod.is_gone for pod in pods), "deleted pods are gone", PATIENCE)

    def wait_for_rollout(self) -> None:
        """Wait until all pods are updated and ready. None may fail its liveness probe."""

        def is_complete() -> bool:
            with self._lock:
                states = self._states().values()
                return self.pods.keys() == set(self.names) and all(
                    one.updated and one.ready_for is not None and not one.terminating
                    for one in states
                )

        wait_for(is_complete, "all pods are updated and ready", PATIENCE)
        for pod in self.pods.values():
            assert pod.probe("livenessProbe"), pod.name

    def _states(self) -> dict[int, PodState]:
        now = time.monotonic()
        return {
            int(name.rpartition("-")[2]): PodState(
                updated=pod.template == self.spec["template"],
                ready_for=now - pod.ready_since if pod.ready else None,
                terminating=pod.deleted_at < math.inf,
            )
            for name, pod in self.pods.items()
        }

    def control(self) -> None:
        """Run the controller and the scheduler for ever."""
        assert self.spec["podManagementPolicy"] == "Parallel"
        assert "updateStrategy" not in self.spec
        while True:
            with self._lock:
                pods = {name: pod for name, pod in self.pods.items() if not pod.is_gone}
                self.pods = pods
                replicas, min_ready = self.spec["replicas"], self.spec["minReadySeconds"]
                create, delete = reconcile(self._states(), replicas, min_ready, self.version)
                for ordinal in delete:
                    pods[f"raftcoord-{ordinal}"].delete(force=False)
                # A pod without a machine would be Pending. The controller treats that like a pod
                # that it has just created, so it is enough to repeat the creation.
                for name in {f"raftcoord-{ordinal}" for ordinal in create} - self.unschedulable:
                    template = copy.deepcopy(self.spec["template"])
                    self.pods = {**self.pods, name: Pod(name, next(self._numbers), template, self)}
            time.sleep(0.05)
