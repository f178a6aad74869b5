"""The procedures of docs/kubernetes.md, played under load. `test_manifests` starts this module."""

import json
import re
import shlex
import ssl
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import yaml

from raftcoord.client import Client
from tests.certificates import DAY, CertificateFolder
from tests.cluster.harness import wait_for
from tests.project.kubernetes.pods import StatefulSet
from tests.project.runner import ROOT

PAGE = (ROOT / "docs" / "kubernetes.md").read_text()
LATER = ["raftcoord-3", "raftcoord-4"]


def documented(part: str) -> list[str]:
    """Return the command of the manual's `kubectl exec` line that contains `part`."""
    (line,) = [one for one in re.findall("kubectl exec .*? -- (.*)", PAGE) if part in one]
    return shlex.split(re.sub(r" [<>] [\w.]+$", "", line))


class Play:
    """Operator and clients of one StatefulSet."""

    def __init__(self, folder: Path) -> None:
        self.set = StatefulSet(folder, list(yaml.safe_load_all(sys.stdin)))
        self.initial = [f"raftcoord-{n}" for n in range(self.set.spec["replicas"])]
        self.issuer = CertificateFolder(folder)
        self.certificate = self.set.objects.get(("Certificate", "raftcoord-tls"))
        self.tls = ssl.create_default_context(cafile=self.issuer.ca)
        scheme = "https" if self.certificate else "http"
        self.url = f"{scheme}://raftcoord.{self.set.namespace}:{self.set.port['port']}"
        self.token = 0

    def request(self, path: str, body: object = None) -> Any:
        """Send one request through the Service, on a new connection and without a retry."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            self.url + path, data, {"Content-Type": "application/json"}
        )
        with urllib.request.urlopen(request, timeout=20, context=self.tls) as response:
            return json.load(response)

    @contextmanager
    def load(self, title: str) -> Iterator[None]:
        """Hold a lock and keep writing during the block. Any failed request fails the play."""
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

        with (
            Client(self.url, ca=str(self.issuer.ca) if self.certificate else None) as client,
            client.lock("held", ttl=15),
            ThreadPoolExecutor() as workers,
        ):
            locks = workers.submit(repeat, lock)
            writes = workers.submit(repeat, lambda: self.request("/v1/sessions", {"ttl": 5}))
            try:
                yield
            finally:
                done.set()
            print(f"{title}: locks {locks.result()}, plain writes {writes.result()}", flush=True)

    def expect_voters(self) -> None:
        """Wait until all pods are ready, and exactly they are the voters."""
        self.set.wait_until_ready()

        def voters() -> set[str]:
            return {one["id"] for one in self.request("/v1/cluster")["members"] if one["voter"]}

        wait_for(lambda: voters() == set(self.set.pods), "the pods are the voters")

    def logged(self, name: str, text: str) -> int:
        return (self.set.folder / f"{name}.log").read_text().count(text)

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

    def first_start(self) -> None:
        """Create the cluster, after one pod was deleted while it waited for the others."""
        self.issue_certificate()
        self.set.create("raftcoord-0")
        wait_for(lambda: self.logged("raftcoord-0", "has no data"), "the first pod waits", 60)
        self.set.delete("raftcoord-0")
        self.set.create(*self.initial)
        self.expect_voters()
        self.set.pods["raftcoord-0"].execute(*documented("cluster show"))
        assert self.set.pods["raftcoord-0"].execute(*documented("access operator"))

    def disruptions(self) -> None:
        with self.load("rolling restart"):
            self.issue_certificate()
            self.set.roll()
        with self.load("drained leader"):
            leader = self.request("/v1/status")["leader"]
            self.set.delete(leader)
            goal = self.token + 200
            wait_for(lambda: self.token > goal, "two pods keep granting locks")
            self.set.create(leader)
            self.expect_voters()
        with self.load("lost volume"):
            joins = self.logged("raftcoord-0", "joins the cluster")
            self.set.delete("raftcoord-0")
            del self.set.claims["raftcoord-0"]
            self.set.create("raftcoord-0")
            self.expect_voters()
            assert self.logged("raftcoord-0", "joins the cluster") == joins + 1

    def scaling(self) -> None:
        with self.load("five, three, five"):
            self.set.create(*LATER)
            self.expect_voters()
            for name in reversed(LATER):
                self.set.delete(name)
                self.set.pods["raftcoord-0"].execute(*documented(f"remove {name}"))
            self.expect_voters()
            self.set.create(*LATER)
            self.expect_voters()

    def restore(self) -> None:
        backup = self.set.pods["raftcoord-0"].execute(*documented("snapshot save"))
        self.set.claims.clear()
        with self.maintenance("restored"):
            for pod in self.set.pods.values():
                pod.execute(*documented("snapshot restore"), stdin=backup)

    def recover(self) -> None:
        del self.set.claims["raftcoord-0"], self.set.claims["raftcoord-1"]
        with self.maintenance("recovered"):
            self.set.pods["raftcoord-2"].execute(*documented("recover"))

    @contextmanager
    def maintenance(self, cluster: str) -> Iterator[None]:
        """Run idle pods under a new cluster name during the block; then check the new cluster."""
        self.set.delete(*self.set.pods, force=True)
        self.set.container["env"].append({"name": "RAFTCOORD_CLUSTER_NAME", "value": cluster})
        self.set.container["command"] = json.loads(re.findall(r"`command: (\[.*?\])`", PAGE)[0])
        self.set.create(*self.initial)
        yield
        self.set.delete(*self.initial, force=True)
        del self.set.container["command"]
        self.set.create(*self.initial)
        self.expect_voters()
        with self.load(cluster):  # fails unless the tokens continue above the old ones
            assert self.request("/v1/status")["cluster"] == cluster


if __name__ == "__main__":
    play = Play(Path(sys.argv[1]))
    play.first_start()
    play.disruptions()
    play.scaling()
    play.restore()
    play.recover()
