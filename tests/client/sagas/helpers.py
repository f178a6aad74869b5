"""A saga with scripted steps, and a worker for it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from raftcoord.client import Message, Saga
from tests.client.harness import WAIT_TIMEOUT

PATIENT = {"retry_interval": 3_600}


class Order(Saga):
    """Saga that records its calls: `x` for step x, and `X` for its undo.

    Args:
        options: of the `Saga`. It has a second undo only if they include `settle`.
        script: by call, the values, exceptions or functions for its first attempts.
    """

    def __init__(
        self, steps: str = "xbc", name: str = "an ä+order", options: Any = (), **script: list[Any]
    ) -> None:
        super().__init__(name, **{"timeout": 10, "settle": 0, **dict(options)})
        self.calls, self.script = "", script
        for one in steps:
            self.step(self.call, name=one).undo(self.call)

    def call(self, message: Message) -> Any:
        name = message.participant.upper() if message.decision else message.participant
        self.calls += name
        action = (self.script.get(name) or [None]).pop(0)
        if isinstance(action, BaseException):
            raise action
        return action(message) if callable(action) else action


class Hooked(Order):
    """An `Order` with the `on_commit` hooks M and N, and the `on_abort` hook Z."""

    def __init__(self, steps="xb", *, options=(), **script):
        super().__init__(steps, name="order", options=options, **script)
        self.on_commit(self.call_hook, name="m")
        self.on_abort(self.call_hook, name="z")
        self.on_commit(self.call_hook, name="n")

    def call_hook(self, message):
        name = message.participant[-1].upper()
        self.calls += name
        action = (self.script.get(name) or [None]).pop(0)
        if isinstance(action, BaseException):
            raise action
        return action and action(message)


@contextmanager
def working(saga, client, **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        job = pool.submit(saga.work, client, stop=stop, **options)
        try:
            yield job
        finally:
            stop.set()
        job.result()


def finish(run):
    return run.wait(WAIT_TIMEOUT, until="finished")
