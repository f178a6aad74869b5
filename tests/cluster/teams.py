"""Teams that share a cluster with access control, and whose work must outlast its upgrade."""

from contextlib import ExitStack
from typing import Any
from urllib.parse import quote

import pytest

from cluster.harness.waiting import PATIENCE
from raftcoord.client import Client
from raftcoord.errors import Forbidden

PARTICIPANTS = {"participants": ["p"], "timeout": 3600}


class Team:
    """An identity with the rule `write * NAME/`, a session that holds a lock, and a transaction."""

    def __init__(self, stack: ExitStack, nodes: str, admin: Client, name: str) -> None:
        self.name = name
        self.tokens: list[int] = []
        rules = [{"verb": "write", "kind": "*", "prefix": f"{name}/"}]
        admin._core.request("PUT", f"/v1/roles/{name}", {"rules": rules})
        admin._core.request("PUT", f"/v1/identities/{name}", {"roles": [name]})
        issued = admin._core.request("POST", f"/v1/identities/{name}/credentials", {}).value
        client = Client(nodes, credential=issued["credential"], retry_timeout=PATIENCE)
        self._client = stack.enter_context(client)
        self.session = self.send("POST", "/v1/sessions", {"ttl": 3600})["id"]
        self._lock = f"/v1/locks/{quote(f'{name}/kept', safe='')}"
        holder = {"owner": name, "session": self.session}
        self._token = self.send("POST", f"{self._lock}/acquire", holder)["token"]
        self.transaction = self.begin("kept")

    def send(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request, which is retried at other nodes and executed once."""
        return self._client._core.request(method, path, body, key=method != "GET").value

    def begin(self, key: str) -> str:
        """Begin a transaction, and return its path."""
        begun = self.send("POST", "/v1/transactions", {"key": f"{self.name}/{key}", **PARTICIPANTS})
        return f"/v1/transactions/{begun['id']}"

    def finish(self, transaction: str) -> None:
        self.send("POST", f"{transaction}/votes", {"participant": "p", "vote": "commit"})
        assert self.send("POST", f"{transaction}/commit", {})["decision"] == "commit"
        self.send("POST", f"{transaction}/acks", {"participant": "p"})

    def work(self, turn: int) -> None:
        """Hold a lock through the client's session, and run a transaction."""
        with self._client.lock(f"{self.name}/job", ttl=PATIENCE) as grant:
            self.tokens.append(grant.token)
            self.finish(self.begin(str(turn)))
        session = self.send("POST", "/v1/sessions", {"ttl": 3600})["id"]
        holder = {"owner": self.name, "session": session}
        self.send("POST", f"/v1/locks/{self.name}%2F{turn}/acquire", holder)
        if turn % 4:  # the others accumulate, so that each level has locks of the previous ones
            self.send("DELETE", f"/v1/sessions/{session}")

    def expect_excluded_from(self, other: "Team") -> None:
        """Check that this team cannot touch the other's lock and session."""
        with pytest.raises(Forbidden):
            self.send("GET", other._lock)
        with pytest.raises(Forbidden):
            self.send("DELETE", f"/v1/sessions/{other.session}")

    def end_session(self) -> None:
        """Check that the first session still holds its lock, and that closing it releases that."""
        (held,) = self.send("GET", f"/v1/sessions/{self.session}/holdings")["locks"]
        assert held["token"] == self._token
        self.send("DELETE", f"/v1/sessions/{self.session}")
        assert self.send("GET", self._lock)["holders"] == []
