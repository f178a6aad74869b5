"""The run of a `Saga`, driven request by request."""

from typing import Any, Final
from urllib.parse import quote

from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.shared.saga_hooks import GATE, RECORD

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


class RunWithRow(Run):
    """A run of `Saga(db=)` with the steps `a` and `b`, and then the wait `paid`."""

    def __init__(self, client: Client, key: str = "1", **fields: Any) -> None:
        super().__init__(client, key, participants=["a", "b", "paid", GATE, RECORD], **fields)

    def pause(self, step: str, seconds: float, decision: str | None = None) -> None:
        self.send("failures", participant=step, decision=decision, error="", pause=seconds)

    def begin_wait(self, seconds: float) -> None:
        """Reach the wait, whose first attempt fails."""
        self.succeed("ab")
        self.fail("paid")
        self.pause("paid", seconds)

    def undo_once(self, seconds: float) -> None:
        """Abort the run in step `b`, and undo that step at the second attempt. `a` is left."""
        self.succeed("a")
        self.send("rollback")
        self.fail("b", "abort")
        self.pause("b", seconds, "abort")

    def reach_gate(self) -> None:
        for step in ("a", "b", "paid"):
            self.send("votes", participant=step, vote="commit")

    def reach_record(self) -> None:
        """Commit the run at its gate, and acknowledge all its steps."""
        for name in (GATE, RECORD):
            self.send("votes", participant=name, vote="commit")
        for step in ("a", "b", "paid", GATE):
            self.send("acks", participant=step)
