"""The run of a `Saga`, driven request by request."""

from typing import Any, Final
from urllib.parse import quote

from raftcoord.client import Client
from raftcoord.client.extensions import request

DAY = 86_400


class Run:
    """A run with the steps `a`, `b` and `c`, and the requests that its worker would send."""

    def __init__(self, client: Client, key: str, saga: str = "steps/order/", **fields: Any) -> None:
        self._client = client
        begin = {"participants": [*"abc"], "timeout": DAY, "ask": "in_order", "key": saga + key}
        self.id = self._post("/v1/transactions", begin | fields)["id"]
        self._lock = f"/v1/locks/{quote(f'{saga}{self.id}', safe='')}"

    def _post(self, path: str, body: dict[str, Any]) -> Any:
        return request(self._client, "POST", path, body).value

    def take(self, ttl: float = 3_600, **meta: Any) -> None:
        body = {"owner": "host-7", "ttl": ttl, "meta": meta}
        self._token = self._post(f"{self._lock}/acquire", body)["token"]

    def release(self) -> None:
        self._post(f"{self._lock}/release", {"owner": "host-7", "token": self._token})

    def send(self, action: str, **body: Any) -> None:
        self._post(f"/v1/transactions/{self.id}/{action}", body)

    def succeed(self, steps: str) -> None:
        for step in steps:
            self.send("votes", participant=step, vote="commit")

    def finish(self) -> None:
        self.take()
        self.succeed("abc")
        for step in "cba":
            self.send("acks", participant=step)
        self.release()

    def fail(self, step: str, decision: str | None = None, times: int = 1) -> None:
        error = f"{'undo' if decision else 'step'} {step} is broken"
        for _ in range(times):
            self.send("failures", participant=step, decision=decision, error=error)


class RunWithHooks(Run):
    """A run with the step `a`, and a hook for each decision."""

    HOOKS: Final = {"abort": "(on_abort) cancel", "commit": "(on_commit) ship"}

    def __init__(self, client: Client) -> None:
        super().__init__(client, "1", participants=[self.HOOKS["abort"], "a", self.HOOKS["commit"]])

    def reach_hook(self, decision: str) -> str:
        """Send all that precedes the hook of a decision, and return that hook."""
        self.send("votes", participant=self.HOOKS["abort"], vote="commit")
        self.send("votes", participant="a", vote=decision)
        if decision == "commit":
            self.send("votes", participant=self.HOOKS["commit"], vote="commit")
            self.send("acks", participant=self.HOOKS["abort"])
        self.send("acks", participant="a")
        return self.HOOKS[decision]
