"""Data of every kind that a release can store, and the checks that a cluster still has it."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from itertools import count
from pathlib import Path
from typing import Any

from cluster.harness.connect import ConnectOptions
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.client import Client, Message, Saga
from raftcoord.commands import versions
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.released import V0_7_0, Release, output_of, released_build

EARLY_SNAPSHOTS = "--raft-snapshot-bytes", "65536", "--raft-keep-entries", "10"
"""The lowest values that all releases accept."""
HOUR = 3600
KEY = "Idempotency-Key"
BEGIN_RUN = """
import json, logging, sys
from raftcoord.client import Client, Saga

def charge(message):
    raise OSError("the provider is down")

logging.disable()
nodes, credential, key = sys.argv[1:]
saga = Saga("order", timeout=3600)
saga.step(lambda message: "reserved by the release", name="reserve")
saga.step(charge)
with Client(nodes, credential=credential) as client:
    print(json.dumps(saga.run(client, {"n": 7}, key=key, wait=0.5).id))
"""


def is_kept(old: Any, new: Any) -> bool:
    """Return whether `new` has all values of `old`, except durations, which run down."""
    if isinstance(old, dict):
        return all(key in new and is_kept(value, new[key]) for key, value in old.items())
    if isinstance(old, list):
        return len(old) == len(new) and all(map(is_kept, old, new))
    return isinstance(old, float) or old == new


class StoredData:
    """What a cluster of a release has acknowledged. The constructor starts that cluster.

    Each call of `write` adds one set of resources, whose names begin with its label.

    Attributes:
        credential: that of the administrator.
        highest_token: the highest fencing token that `acquire` has received.
    """

    def __init__(self, nodes: OwnNodes, release: Release, names: Iterable[str] = NAMES) -> None:
        self._nodes = nodes
        self._release = release
        self._lock_numbers = count()
        self._contents: dict[str, Any] = {}
        self._absent: list[str] = []
        self._prepared: list[str] = []
        self._runs: list[int] = []
        self._teams: dict[str, str] = {}
        self._keyed_sessions: dict[str, int] = {}
        self._sessions: dict[str, int] = {}
        self.credential = ""
        self.highest_token = 0
        nodes.ports = {name: nodes.ports[name] for name in names}
        nodes.configure(names)
        nodes.start(*names, flags=("--init", *EARLY_SNAPSHOTS), build=released_build(release))
        nodes.ready(*names)
        self.wait_for_level(release.level)
        self.credential = self.send("POST", "/v1/access:begin", {"identity": "admin"})["credential"]

    # Requests

    def address(self, name: str | None = None) -> str:
        """Return the HTTP address of a node; by default, of the one that has run longest."""
        return f"127.0.0.1:{self._nodes.ports[name or next(iter(self._nodes.running))][1]}"

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        at: str | None = None,
        credential: str | None = None,
        headers: Mapping[str, str] = {},
    ) -> tuple[int, Any]:
        """Return the status and body of a response. Retry after 503, as during an election.

        Args:
            at: the name of the node to ask.
            credential: None for the administrator's.
        """
        options = ConnectOptions(credential=self.credential if credential is None else credential)
        status, content = 0, b""

        def is_answered() -> bool:
            nonlocal status, content
            status, content = options.request(
                method, self.address(at), path, body, headers=headers, timeout=PATIENCE
            )
            return status != 503

        wait_for(is_answered, f"a response to {method} {path}")
        return status, json.loads(content)

    def send(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Return the body of a `request` that must succeed."""
        status, response = self.request(method, path, body, **options)
        assert status == 200, (method, path, response)
        return response

    def status(self, name: str) -> dict[str, Any]:
        found: dict[str, Any] = self.send("GET", "/v1/status", at=name)
        return found

    def leader(self) -> str:
        """Return the leader, once the running nodes agree on it."""
        running = self._nodes.running
        found: set[str] = set()

        def is_agreed() -> bool:
            nonlocal found
            found = {self.status(name)["leader"] for name in running}
            return len(found) == 1 and found <= running.keys()

        wait_for(is_agreed, "one leader")
        return found.pop()

    def wait_for_level(self, level: int, names: Iterable[str] = ()) -> None:
        """Wait until these nodes, by default all that run, have a feature level."""
        asked = list(names or self._nodes.running)
        wait_for(lambda: {self.status(one)["level"] for one in asked} == {level}, f"level {level}")

    def acquire(self, *, at: str | None = None, meta: Any = None) -> None:
        """Acquire a new lock for good, and assert that its token is the highest so far."""
        path = f"/v1/locks/held-{next(self._lock_numbers)}"
        body = {"owner": "a", "ttl": HOUR, "meta": meta or {}}
        token = self.send("POST", f"{path}/acquire", body, at=at, headers={KEY: path})["token"]
        assert token > self.highest_token
        self.highest_token = token
        self._contents[path] = {"holders": [{"owner": "a", "token": token}]}

    # Writing with the release

    def write(self, label: str) -> None:
        """Create one resource of each kind that the release has."""
        level = self._release.level
        session = self._sessions[label] = self.send("POST", "/v1/sessions", {"ttl": HOUR})["id"]
        keyed = self.send("POST", "/v1/sessions", {"ttl": HOUR}, headers={KEY: label})
        self._keyed_sessions[label] = keyed["id"]
        paths = [f"/v1/sessions/{session}"]
        paths += self._write_locks(label, session)
        paths += self._write_rings(label, session)
        paths += self._write_transactions(label)
        paths += self._write_access(label)
        if level >= versions.TRACKED:
            paths += self._write_sagas(label)
        if level >= versions.KEY_STORE:
            paths += self._write_keys(label, session)
        self._contents |= {path: self.send("GET", path) for path in paths}
        for run in self._runs:
            # Each node counts a run's holders itself, and snapshots below level 10 lack that count.
            self._contents[f"/v1/transactions/{run}"].pop("holders", None)
        self.acquire()

    def _write_locks(self, label: str, session: int) -> list[str]:
        held, shared, released = (f"/v1/locks/{label}-{one}" for one in ("held", "shared", "free"))
        election, slot = f"/v1/elections/{label}", f"/v1/once/{label}/monday"
        lease = {"owner": "a", "ttl": HOUR}
        self.send("POST", f"{held}/acquire", {"owner": "a", "session": session, "meta": {"é": 1}})
        for owner in "ab":
            self.send("POST", f"{shared}/acquire", {**lease, "owner": owner, "mode": "shared"})
        token = self.send("POST", f"{released}/acquire", lease)["token"]
        self.send("POST", f"{released}/release", {"owner": "a", "token": token})
        # The replay of a rejected command must not have an effect either.
        assert self.request("POST", f"{held}/acquire", {**lease, "owner": "b"})[0] == 409
        self.send("POST", f"{election}/campaign", {**lease, "value": "10.0.0.1"})
        self.send("POST", slot, {"owner": "a"})
        return [held, shared, released, election, slot]

    def _write_rings(self, label: str, session: int) -> list[str]:
        plain, handoff, dealt = (
            f"/v1/rings/{label}-{one}" for one in ("plain", "handoff", "dealt")
        )
        for member in "abc":
            self.send("PUT", f"{plain}/members/{member}", {})
        self.send("DELETE", f"{plain}/members/b")
        self.send("PUT", handoff, {"handoff": True})
        self.send("PUT", f"{handoff}/members/a", {"session": session})
        paths = [plain, f"{plain}/lookup?key=user:42", handoff, f"{handoff}/ranges?member=a"]
        if self._release.level >= V0_7_0.level:
            self.send("PUT", dealt, {"handoff": True, "partitions": ["x", "y"]})
            self.send("PUT", f"{dealt}/members/a", {"session": session})
            paths.append(dealt)
        return paths

    def _begin(self, key: str, **fields: Any) -> str:
        body = {"key": key, "participants": ["a", "b"], "timeout": HOUR, **fields}
        return f"/v1/transactions/{self.send('POST', '/v1/transactions', body)['id']}"

    def _write_transactions(self, label: str) -> list[str]:
        votes = {"a": "commit", "b": "commit"}
        prepared = self._begin(f"{label}-prepared", votes=votes, meta={"n": 7})
        self._prepared.append(prepared)
        committed = self._begin(f"{label}-committed", votes=votes)
        self.send("POST", f"{committed}/commit", {})
        self.send("POST", f"{committed}/acks", {"participant": "a"})
        aborted = self._begin(f"{label}-aborted")
        self.send("POST", f"{aborted}/rollback", {})
        return [prepared, committed, aborted]

    def _write_sagas(self, label: str) -> list[str]:
        """Leave a saga that is being undone, and a run of a `Saga` whose second step has failed."""
        undoing = self._begin(f"{label}-undoing", ask="in_order")
        self.send("POST", f"{undoing}/votes", {"participant": "a", "vote": "commit", "result": 1})
        self.send("POST", f"{undoing}/votes", {"participant": "b", "vote": "abort"})
        arguments = self.address(), self.credential, label
        self._runs.append(output_of(released_build(self._release), "-c", BEGIN_RUN, *arguments))
        return [undoing, f"/v1/transactions/{self._runs[-1]}"]

    def _write_access(self, label: str) -> list[str]:
        rules = [{"verb": "write", "kind": "locks", "prefix": label}]
        self.send("PUT", f"/v1/roles/{label}", {"rules": rules})
        self.send("PUT", f"/v1/identities/{label}", {"roles": [label]})
        issued = self.send("POST", f"/v1/identities/{label}/credentials", {})
        self._teams[label] = issued["credential"]
        return [f"/v1/roles?prefix={label}", f"/v1/identities?prefix={label}"]

    def _write_keys(self, label: str, session: int) -> list[str]:
        kinds = "swapped", "expiring", "ephemeral", "deleted"
        swapped, expiring, ephemeral, deleted = (f"/v1/keys/{label}-{one}" for one in kinds)
        version = self.send("PUT", swapped, {"value": 1})["version"]
        self.send("PUT", swapped, {"value": {"a": [2]}}, headers={"If-Match": f'"{version}"'})
        self.send("PUT", expiring, {"value": 1, "ttl": HOUR})
        self.send("PUT", ephemeral, {"value": 1, "session": session})
        self.send("PUT", deleted, {"value": 1})
        self.send("DELETE", deleted)
        self._absent.append(deleted)
        return [swapped, expiring, ephemeral]

    def _snapshots(self, name: str) -> set[Path]:
        return set(self._nodes.folder.glob(f"data-{name}/snapshots/*.snap"))

    def write_until_snapshot(self) -> None:
        """Acquire locks until each running node has a snapshot of all earlier writes."""
        last = self.status(self.leader())["last"]

        def is_covered(name: str) -> bool:
            return any(int(file.stem.split("-")[1]) > last for file in self._snapshots(name))

        def is_done() -> bool:
            self.acquire(meta={"pad": "x" * 900})
            return all(map(is_covered, self._nodes.running))

        wait_for(is_done, "a snapshot on each node", interval=0)

    def write_tail(self) -> None:
        """Write a set of resources that only the journals have."""
        before = [self._snapshots(name) for name in self._nodes.running]
        self.write("tail")
        after = [self._snapshots(name) for name in self._nodes.running]
        assert all(map(set.issuperset, before, after)), "a snapshot has replaced the tail"

    # Checks

    def expect_whole(self, *names: str) -> None:
        """Assert that each of these nodes has all acknowledged writes, and enforces the rules."""
        for name in names:
            for path, before in self._contents.items():
                after = self.send("GET", path, at=name)
                assert is_kept(before, after), (name, path, before, after)
            for path in self._absent:
                assert self.request("GET", path, at=name)[0] == 404
            self.expect_access_rules(name)

    def expect_access_rules(self, name: str) -> None:
        assert self.request("GET", "/v1/locks/other", at=name, credential="")[0] == 401
        for label, credential in self._teams.items():
            self.send("GET", f"/v1/locks/{label}-held", at=name, credential=credential)
            assert self.request("GET", "/v1/locks/other", at=name, credential=credential)[0] == 403

    def continue_work(self) -> None:
        """Finish what the release has left open. `expect_whole` then expects the results."""
        self.acquire()
        for label, session in self._keyed_sessions.items():
            repeated = self.send("POST", "/v1/sessions", {"ttl": HOUR}, headers={KEY: label})
            assert repeated["id"] == session
        for label, session in self._sessions.items():
            self.send("POST", f"/v1/sessions/{session}/keepalive", {})
            rival = {"owner": "b", "ttl": HOUR}
            assert self.request("POST", f"/v1/locks/{label}-held/acquire", rival)[0] == 409
        for path in self._prepared:
            assert self.send("POST", f"{path}/commit", {})["decision"] == "commit"
            self._contents[path] = self.send("GET", path)
        if self._runs:
            self._finish_runs()
        self._contents["/v1/rings/empty"] = {"partitions": []}  # it needs feature level 9
        self.send("PUT", "/v1/rings/empty", {"partitions": []})

    def _finish_runs(self) -> None:
        """Let a worker of this build execute the second step, with the result of the first."""
        calls: list[tuple[str, Any]] = []

        def call(message: Message) -> None:
            calls.append((message.participant, message.results.get("reserve")))

        saga = Saga("order")
        saga.step(call, name="reserve")
        saga.step(call, name="charge")
        paths = [f"/v1/transactions/{run}" for run in self._runs]
        with Client(self.address(), credential=self.credential, retry_timeout=PATIENCE) as client:

            def are_finished() -> bool:
                saga.work(client, once=True)
                return all(self.send("GET", path)["state"] == "finished" for path in paths)

            wait_for(are_finished, "the release's runs to finish")
        assert calls == [("charge", "reserved by the release")] * len(paths)
        self._contents |= {path: self.send("GET", path) for path in paths}
