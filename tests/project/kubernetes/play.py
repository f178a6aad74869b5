"""The procedures of docs/operate/kubernetes.md, played under load. `test_manifests` starts it."""

import copy
import json
import math
import os
import re
import shlex
import ssl
import sys
import threading
import time
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftcoord.client import Client
from tests.certificates import DAY, CertificateFolder
from tests.cluster.harness import wait_for
from tests.project.kubernetes.controller import VERSIONS, Version
from tests.project.kubernetes.network import DNS_CACHE, background
from tests.project.kubernetes.pods import Pod
from tests.project.kubernetes.statefulset import PATIENCE, StatefulSet
from tests.project.runner import ROOT
from tests.released import LATEST, released_build

PAGE = (ROOT / "docs" / "operate/kubernetes.md").read_text()
STOP_WAIT = "RAFTCOORD_NODE_STOP_WAIT"
SPEEDUP = 6
"""Factor by which waits are shortened where a play does not depend on them."""


def documented(part: str) -> list[str]:
    """Return what a pod runs for the manual's command that contains `part`."""
    function = re.search(r"as_operator\(\) {\n.*? -- (.*?) \"\$@\"\n", PAGE, re.S)
    assert function is not None
    as_operator = function[1].replace("\\\n", "")
    lines = re.findall(r"kubectl exec .*? -- (.*)", PAGE)
    lines += [f"{as_operator} {one}" for one in re.findall(r"as_operator (\w.*)", PAGE)]
    (line,) = [one for one in lines if part in one]
    return shlex.split(re.sub(r" [<>] [\w.]+$", "", line))


class Play:
    """Operator and clients of one StatefulSet."""

    def __init__(self, folder: Path, version: Version) -> None:
        self.set = StatefulSet(folder, list(yaml.safe_load_all(sys.stdin)), version)
        self.issuer = CertificateFolder(folder)
        self.certificate = self.set.objects.get(("Certificate", "raftcoord-tls"))
        self.tls = ssl.create_default_context(cafile=self.issuer.ca)
        scheme = "https" if self.certificate else "http"
        self.url = f"{scheme}://raftcoord.{self.set.namespace}:{self.set.port['port']}"
        self.token = 0
        self.credential: str | None = None

    def request(self, path: str, body: object = None) -> Any:
        """Send one request through the Service, on a new connection and without a retry."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            self.url + path, data, {"Content-Type": "application/json"}
        )
        if self.credential is not None:
            request.add_header("Authorization", f"Bearer {self.credential}")
        with urllib.request.urlopen(request, timeout=20, context=self.tls) as response:
            return json.load(response)

    def write(self) -> None:
        self.request("/v1/sessions", {"ttl": 5})

    @contextmanager
    def load(self, title: str, *, plain: bool = True) -> Iterator[None]:
        """Hold a lock and keep writing during the block. Any failed request fails the play.

        Args:
            plain: whether to add a client that never retries.
        """
        done = threading.Event()

        def repeat(action: Callable[[], object]) -> str:
            times: list[float] = []
            while not done.wait(0.02) or not times:
                began = time.monotonic()
                action()
                times.append(time.monotonic() - began)
            return f"{len(times)} (slowest {max(times):.2f} s)"

        def lock() -> None:
            with client.lock("counter") as grant:
                assert grant.token > self.token
                self.token = grant.token

        ca = str(self.issuer.ca) if self.certificate else None
        with (
            Client(self.url, ca=ca, credential=self.credential) as client,
            client.lock("held", ttl=15),
            ThreadPoolExecutor() as workers,
        ):
            loads = {"locks": workers.submit(repeat, lock)}
            if plain:
                loads["plain writes"] = workers.submit(repeat, self.write)
            try:
                yield
            finally:
                done.set()
            results = ", ".join(f"{name} {load.result()}" for name, load in loads.items())
            print(f"{title}: {results}", flush=True)

    def expect_voters(self) -> None:
        """Wait until all pods are ready, and exactly they are the voters."""
        self.set.wait_for_rollout()

        def voters() -> set[str]:
            return {one["id"] for one in self.request("/v1/cluster")["members"] if one["voter"]}

        wait_for(lambda: voters() == set(self.set.pods), "the pods are the voters")

    def logged(self, name: str, text: str) -> int:
        log = self.set.folder / f"{name}.log"
        return log.read_text().count(text) if log.exists() else 0

    def issue_certificate(self) -> None:
        """Write the Secret as cert-manager does, and wait until running pods present it."""
        if self.certificate is None:
            return
        spec, now = self.certificate["spec"], datetime.now(UTC)
        first, *others = spec["dnsNames"]
        pem, key = self.issuer.authority.issue(first, others, now - DAY, now + 8 * DAY)
        files = {"tls.crt": pem, "tls.key": key, "ca.crt": self.issuer.ca.read_bytes()}
        self.set.write_secret(spec["secretName"], files)
        for pod in self.set.pods.values():
            at = pod.address, pod.ports["api"]
            wait_for(lambda at=at: ssl.get_server_certificate(at) == pem.decode(), "the renewal")

    def set_variable(self, name: str, value: str | None) -> None:
        """Change a variable of the template; None removes it."""
        others = [one for one in self.set.container["env"] if one["name"] != name]
        own = [] if value is None else [{"name": name, "value": value}]
        self.set.container["env"] = others + own

    def admit_application(self) -> None:
        """Check that the new cluster is closed, and create the credential for all requests."""
        self.set.wait_for_rollout()
        with pytest.raises(urllib.error.HTTPError, match="401"):
            self.write()
        execute = self.set.pods["raftcoord-0"].execute
        execute(*documented("access begin"))
        self.credential = execute(*documented("access add shop")).decode().strip()

    def install(self, *, is_closed: bool = True) -> None:
        """Create the cluster, with the pod that a rollout replaces last as its leader."""
        self.set.dns.reset(1)
        background(self.set.control)
        if is_closed:
            self.admit_application()
        self.expect_voters()
        *as_operator, _, _ = documented("cluster show")
        program = as_operator if is_closed else ["raftcoord"]
        self.set.pods["raftcoord-0"].execute(*program, "cluster", "transfer", "raftcoord-0")
        self.set.dns.reset(DNS_CACHE)

    def probe_url(self, name: str) -> str:
        """Return the URL of a pod's readiness probe."""
        pod, get = self.set.pods[name], self.set.container["readinessProbe"]["httpGet"]
        return f"http://{pod.address}:{pod.ports[get['port']]}{get['path']}"

    def remove_protection(self) -> None:
        self.set_variable(STOP_WAIT, None)
        self.set.container["readinessProbe"]["httpGet"]["path"] = "/readyz"

    # Rollouts, with the manifests' own waits.

    def rollout(self) -> None:
        self.install()
        with self.load("rollout"):
            self.set.restart()
            self.expect_voters()

    def rollout_until_dns_expires(self) -> None:
        """Keep stale addresses until they have held up the rollout, however slow the machine is."""
        self.install()
        self.set.dns.reset(math.inf)
        last = self.set.pods["raftcoord-0"]

        def is_held_up() -> bool:
            time.sleep(0.5)
            try:
                urllib.request.urlopen(self.probe_url("raftcoord-1"), timeout=5).close()
            except urllib.error.HTTPError as error:
                return bool(json.load(error)["reason"] == "not-reached")
            except (OSError, KeyError):
                pass  # the pod is being replaced
            return False

        with self.load("rollout until DNS expires"):
            self.set.restart()
            wait_for(is_held_up, "the second new pod waits for the first", PATIENCE)
            assert last.deleted_at == math.inf
            self.set.dns.reset(1)
            self.expect_voters()

    def unprotected_rollout(self) -> None:
        """Show that the stand-in is harsh enough: without the options, the quorum is lost."""
        self.remove_protection()
        self.install()
        self.set.dns.reset(math.inf)  # on a slow machine, 30 s could pass during the rollout
        self.set.restart()

        def fails() -> bool:
            try:
                self.write()
            except OSError:
                return True
            return False

        wait_for(fails, "a write fails", PATIENCE)
        assert not any(self.logged(name, "the quorum needs it") for name in self.set.names)

    def rollout_beside_an_unready_pod(self) -> None:
        self.install()
        with self.load("rollout beside an unready pod"):
            self.set.unschedulable = {"raftcoord-0"}
            self.set.delete("raftcoord-0")
            self.set.restart()
            wait_for(
                lambda: self.logged("raftcoord-2", "the quorum needs it"), "the stop waits", 60
            )
            self.set.unschedulable = set()
            self.expect_voters()

    def upgrade(self) -> None:
        current = copy.deepcopy(self.set.container)
        self.set.container["image"] = str(released_build(LATEST))
        self.install(is_closed=False)  # and it stays open
        with self.load("upgrade"):
            with self.set.apply():
                self.set.container.update(current)
            self.expect_voters()

    def all_pods_deleted(self) -> None:
        self.install()
        # The Service has only terminating pods, so it also sends connections to one that exits.
        with self.load("all pods deleted", plain=False):
            self.set.delete(*self.set.names)
            self.expect_voters()

    # The other procedures, with shortened waits.

    def procedures(self) -> None:
        (wait,) = [one["value"] for one in self.set.container["env"] if one["name"] == STOP_WAIT]
        self.set_variable(STOP_WAIT, str(float(wait) / SPEEDUP))
        self.set.spec["minReadySeconds"] /= SPEEDUP
        self.set.dns.reset(DNS_CACHE / SPEEDUP)
        self.first_start()
        self.disruptions()
        self.scaling()
        self.restore()
        self.recover()
        self.change_secret()

    def first_start(self) -> None:
        """Create the cluster, after one pod was deleted while it waited for the others."""
        self.issue_certificate()
        self.set.unschedulable = {"raftcoord-1", "raftcoord-2"}
        background(self.set.control)
        wait_for(lambda: self.logged("raftcoord-0", "has no data"), "the first pod waits", 60)
        self.set.delete("raftcoord-0")
        self.set.unschedulable = set()
        self.set.wait_for_rollout()
        self.set.pods["raftcoord-0"].execute(*documented("cluster show"), "--wait", "1m")
        self.admit_application()
        self.expect_voters()

    @contextmanager
    def absent(self, name: str) -> Iterator[None]:
        """Delete a pod, and let its successor start only after the block."""
        self.set.unschedulable = {name}
        self.set.delete(name)
        yield
        self.set.unschedulable = set()
        self.expect_voters()

    def disruptions(self) -> None:
        with self.load("rolling restart"):
            self.issue_certificate()
            self.set.pods["raftcoord-0"].execute(*documented("can-stop --wait"))
            self.set.restart()
            self.expect_voters()
        with self.load("drained leader"), self.absent(self.request("/v1/status")["leader"]):
            goal = self.token + 200
            wait_for(lambda: self.token > goal, "two pods keep granting locks")
        check = documented("can-stop raftcoord-1")
        self.set.pods["raftcoord-0"].execute(*check, "--wait", "1m")
        joins = self.logged("raftcoord-0", "joins the cluster")
        with self.load("lost volume"), self.absent("raftcoord-0"):
            del self.set.claims["raftcoord-0"]
        assert self.logged("raftcoord-0", "joins the cluster") == joins + 1

    def scaling(self) -> None:
        with self.load("five, three, five"):
            self.set.scale(5)
            self.expect_voters()
            for replicas in (4, 3):
                self.set.pods["raftcoord-0"].execute(*documented(f"can-stop raftcoord-{replicas}"))
                self.set.scale(replicas)
                self.set.pods["raftcoord-0"].execute(*documented(f"remove raftcoord-{replicas}"))
            self.expect_voters()
            self.set.scale(5)
            self.expect_voters()

    def restore(self) -> None:
        self.set.pods["raftcoord-0"].execute(*documented("snapshot save"))
        backup = self.set.pods["raftcoord-0"].execute(*documented("cat b;"))
        with self.maintenance("restored", lost=list(self.set.claims)):
            for pod in self.set.pods.values():
                pod.execute(*documented("snapshot restore"), stdin=backup)

    def recover(self) -> None:
        with self.maintenance("recovered", lost=["raftcoord-0", "raftcoord-1"]):
            self.set.pods["raftcoord-2"].execute(*documented("raftcoord recover"))

    def change_secret(self) -> None:
        operator = ("raftcoord", "access", "operator", "--config", "/dev/null")
        old = self.set.pods["raftcoord-0"].execute(*operator)
        self.scale_to_zero()
        self.set.write_secret("raftcoord", {"secret": os.urandom(32).hex().encode()})
        self.set.scale(3)
        self.expect_voters()
        with self.load("new secret"):
            assert self.set.pods["raftcoord-0"].execute(*operator) != old

    def scale_to_zero(self) -> None:
        """Stop all pods, and end the wait of those that the quorum needs."""
        pods, text = self.set.pods, "the quorum needs it"
        before = {name: self.logged(name, text) for name in pods}
        self.set.spec["replicas"] = 0

        def waiting() -> list[Pod]:
            return [pod for name, pod in pods.items() if self.logged(name, text) > before[name]]

        pod = wait_for(waiting, "a pod waits", PATIENCE)[0]
        timeouts = self.logged(pod.name, "stops after waiting")
        *shell, command = documented("kill 1")
        # These pods share a PID namespace, so a node is not process 1.
        pod.execute(*shell, command.replace("1", str(pod.process.pid)))
        self.set.scale(0)
        assert self.logged(pod.name, "stops after waiting") == timeouts

    @contextmanager
    def maintenance(self, cluster: str, lost: list[str]) -> Iterator[None]:
        """Run idle pods under a new cluster name during the block; then check the new cluster."""
        self.scale_to_zero()
        for name in lost:
            del self.set.claims[name]
        self.set_variable("RAFTCOORD_CLUSTER_NAME", cluster)
        self.set.container["command"] = json.loads(re.findall(r"`command: (\[.*?\])`", PAGE)[0])
        self.set.scale(3)
        wait_for(lambda: len(self.set.pods) == 3, "the idle pods run")
        yield
        with self.set.apply():
            del self.set.container["command"]
            for pod in self.set.pods.values():
                pod.delete(force=False)
        self.expect_voters()
        with self.load(cluster):  # fails unless the tokens continue above the old ones
            assert self.request("/v1/status")["cluster"] == cluster


def _fail(error: threading.ExceptHookArgs) -> None:
    """End the play after an exception in the controller or the kubelet."""
    traceback.print_exception(error.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = _fail
    folder, version, scene = sys.argv[1:]
    getattr(Play(Path(folder), VERSIONS[version]), scene)()
