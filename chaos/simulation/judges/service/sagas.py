"""Sagas, TCC and reliable messages as participants and clients observe them.

- A request goes to a participant whose turn it is, and carries all results so far. It is compared
  with the model at the sender's revision, because a deposed leader may be behind.
- Each vote and result in the log comes from a response or from the API.
- A healthy cluster sends every pending request, after a backoff or a Retry-After.
- A vote and a 202 do not count as failures.
- A read shows the model's state at its revision. Only a finished transaction is shrunk, and only
  at the operator's request.
- In the end, the services have done all steps of a commit and undone all steps of an abort.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import replace
from typing import Any

from msgspec import DecodeError, json

from chaos.history import Invoke, Result
from chaos.simulation.cluster import allowances
from chaos.simulation.cluster.services import HOST, RETRY_AFTER, THROTTLED
from chaos.simulation.judges.base import LIVENESS, SAGAS, Judge
from chaos.simulation.judges.models.budget import BudgetModel
from chaos.simulation.judges.models.model import Entry
from chaos.simulation.judges.models.sagas import Saga, SagaModel
from chaos.simulation.judges.safety.cluster_time import RATE_ERROR
from chaos.simulation.judges.service.liveness import Liveness
from chaos.simulation.violation import Violation
from chaos.workloads.runs import is_hook
from chaos.workloads.sagas import SERVICE_URL
from raftcoord.commands import (
    DROPPED_RESULT,
    RetryCallbacks,
    TransactionBounds,
)

REQUEST_TIMEOUT = 10.0
MAX_BACKOFF = 300.0
MAX_SLACK = 0.3
"""Cap on the virtual seconds for a commit and for the drift of the leader's timers."""
SLOWEST_CLOCK, FASTEST_CLOCK = 0.475, 2.1
"""Rates of `wild_clock`. A timer keeps the rate at which it was set, also after the fault."""
VOTES = {200: "commit", 201: "commit", 204: "commit", 409: "abort"}

Key = tuple[int, str]
Request = tuple[int, str, str | None]
"""Transaction, participant and decision."""


class SagaRequests(Judge):
    """Record of the requests to participants, and of the votes that they gave."""

    def __init__(self, model: SagaModel, budget: BudgetModel, liveness: Liveness) -> None:
        self._budget = budget
        self._model = model
        self._liveness = liveness
        self._sent = Counter[Request]()
        self._not_failed = Counter[Request]()
        self._throttled: dict[Request, str] = {}
        self._aborted_at: dict[int, float] = {}
        self._last_sent: dict[Request, tuple[float, int]] = {}
        self._waiting_since: dict[Request, float] = {}
        self._retried: set[int] = set()
        self._uids: dict[int, str] = {}
        self._given: dict[Key, set[tuple[str, bytes | None]]] = defaultdict(set)
        self._client_votes: set[Key] = set()
        self._reads: dict[str, Invoke] = {}

    # Requests.

    def notified(
        self,
        time: float,
        member: str,
        message: dict[str, Any],
        status: int | None,
        body: bytes = b"",
    ) -> None:
        number, name, decision = message["transaction"], message["participant"], message["decision"]
        request = (number, name, decision)
        if status is not None:
            self._responded(member, request, status, body)
            return
        host = self.world.hosts[member]
        saga = self._model.at(number, host.machine.revision)
        text = f"{member} sends {decision or 'the step'} of transaction {number} to {name}"
        if saga is None:
            _compare(text, message, {"uid": None, "decision": decision or "a decision"})
            return
        if name not in saga.active:
            raise Violation(SAGAS, f"{text}; it is the turn of {saga.active}")
        if saga.decision == "abort" and name not in saga.votes:
            saga = self._with_late_result(saga, message)
        expected = {
            "decision": saga.decision,
            "vote": saga.votes.get(name),
            "results": _results(saga),
            "dropped_results": [step for step, data in saga.results.items() if not data] or None,
            **self._constants(number, saga, message),
        }
        _compare(text, {"results": {}, **message}, expected)
        term = host.node.core.term
        before, same_term = self._last_sent.get(request, (0.0, 0))
        throttled = self._throttled.pop(request, None) == member
        pause = (1 - allowances.RETRY_JITTER) * (
            RETRY_AFTER if throttled else _first_interval(saga)
        )
        pause /= 1.0 if self.world.clocks_honest else FASTEST_CLOCK
        if term == same_term and time - before < pause and number not in self._retried:
            raise Violation(SAGAS, f"{text} again after {time - before:.3f} s")
        self._sent[request] += 1
        self._last_sent[request], self._waiting_since[request] = (time, term), time

    def _with_late_result(self, saga: Saga, undo: dict[str, Any]) -> Saga:
        """Add the unrecorded result that an undo carries, if its participant has given it."""
        name = undo["participant"]
        limit = TransactionBounds.STEP_RESULT_BYTES
        for vote, result in self._given[undo["transaction"], name]:
            if vote != "commit" or result is None:
                continue
            if name in undo.get("dropped_results", ()) and len(result) > limit:
                return replace(saga, results={**saga.results, name: DROPPED_RESULT})
            if result == json.encode(undo.get("results", {}).get(name)):
                return replace(saga, results={**saga.results, name: result})
        return saga

    def _responded(self, member: str, request: Request, status: int, body: bytes) -> None:
        number, name, decision = request
        if status == THROTTLED:
            self._throttled[request] = member
        elif decision is None:
            refusals = self._model.latest[number].options.abort_on
            vote = "abort" if status in refusals else VOTES.get(status)
            self._not_failed[request] += vote is not None or status == 202
            if vote is not None:
                self._given[number, name].add((vote, _result(body)))

    def _constants(self, number: int, saga: Saga, shown: dict[str, Any]) -> dict[str, Any]:
        """Return the fields that are the same in all requests and reads of a transaction."""
        uid = self._uids.setdefault(number, shown.get("uid", "a uid"))
        return {"ask": saga.begin.ask, "key": saga.begin.key, "meta": saga.begin.meta, "uid": uid}

    def tick(self, time: float, world: Any) -> None:
        settled_at = self._liveness.settled_at
        if settled_at is None:
            return
        for number in sorted(self._model.stored):
            saga = self._model.latest[number]
            for name in saga.active:
                request = (number, name, saga.decision)
                since = max(self._waiting_since.setdefault(request, time), settled_at)
                if time > since + self._allowed_delay(request, saga):
                    text = f"{name} has waited for {saga.decision or 'the step'} of transaction"
                    raise Violation(LIVENESS, f"{text} {number} for {time - since:.1f} s")

    def _allowed_delay(self, request: Request, saga: Saga) -> float:
        """Return the seconds that a request may wait. An earlier one to its receiver may hang."""
        number, name, _ = request
        sent = max(self._sent[request], saga.attempts.get(name, 0))
        longest = (1 + allowances.RETRY_JITTER) * _first_interval(saga) * 2.0 ** (sent - 1)
        backoff = min(longest, MAX_BACKOFF) if sent else 0.0
        if request in self._throttled:
            backoff = max(backoff, RETRY_AFTER)
        hang = _timeout(saga) if sent or self._sent[number, name, None] else 0.0
        rate = 1.0 if self.world.clocks_honest else SLOWEST_CLOCK
        slack = allowances.commit(self.world) + (hang + backoff) * RATE_ERROR
        return (hang + backoff) / rate + min(slack, MAX_SLACK)

    # The log.

    def read(self, entry: Entry) -> None:
        if self.world.profile.programs:  # their steps run in the clients, and are judged there
            return
        if isinstance(entry.command, RetryCallbacks):
            self._retried.add(entry.command.id)
        for number, saga in self._model.changed.items():
            text = f"transaction {number} has"
            # An undo also fails if it spends its timeout behind other requests.
            waited = saga.undoing and entry.time - self._aborted_at.setdefault(number, entry.time)
            overdue = waited > _timeout(saga) / FASTEST_CLOCK
            for name, attempts in saga.attempts.items():
                request = (number, name, saga.decision)
                failed = self._sent[request] - self._not_failed[request]
                if attempts > failed + overdue:
                    raise Violation(SAGAS, f"{text} {attempts} failures of {name}, not {failed}")
            for name, vote in saga.votes.items():
                if saga.begin.ask and not self._was_given(number, saga, name):
                    text += f" the vote {vote} with result {saga.results.get(name)!r}"
                    raise Violation(SAGAS, f"{text}, which {name} did not give")

    def _was_given(self, number: int, saga: Saga, name: str) -> bool:
        """Return whether a vote and its result have a source. Only a limit may drop a result."""
        one, together = TransactionBounds.STEP_RESULT_BYTES, TransactionBounds.STEP_RESULTS_BYTES
        left = together - sum(map(len, saga.results.values()))
        room = 0 if name in saga.over_budget else min(one, left)
        kept = saga.results.get(name)
        if is_hook(name) and (saga.votes[name], kept) == ("commit", None):
            return True  # `RunModel` checks which claims and steps include that vote
        return name in saga.begin.votes or any(
            len(result or b"") > room if kept == DROPPED_RESULT else result == kept
            for vote, result in self._given[number, name]
            if vote == saga.votes[name]
        )

    # Clients.

    def invoked(self, time: float, line: Invoke) -> None:
        arguments = line.arguments
        if line.kind == "transaction.vote" or (line.kind == "run.step" and "vote" in arguments):
            key = (arguments["id"], arguments["participant"])
            result = json.encode(arguments["result"]) if "result" in arguments else None
            self._given[key].add((arguments["vote"], result))
            if not line.client.startswith(HOST):
                self._client_votes.add(key)
        elif line.kind in ("transaction.read", "transactions.list"):
            self._reads[line.id] = line

    def completed(self, time: float, line: Result) -> None:
        read, revision = self._reads.pop(line.id, None), line.revision
        if read is None or line.outcome != "ok" or revision is None:
            return
        views = line.answer.get("transactions", [line.answer])
        for view in views:
            saga = self._model.at(view["id"], revision)
            if saga is not None and view.get("reason") != "forgotten":
                self._check_view(f"{read.id} shows transaction {view['id']}", view, saga)
        if read.arguments.get("state") == "undoing" and line.answer["next"] is None:
            states = {number: self._model.at(number, revision) for number in self._model.latest}
            undoing = [number for number, saga in states.items() if saga and saga.undoing]
            listed = [view["id"] for view in views]
            if listed != undoing:
                raise Violation(SAGAS, f"{read.id} lists {listed} as undoing; expected {undoing}")

    def _check_view(self, text: str, view: dict[str, Any], saga: Saga) -> None:
        expected: dict[str, Any] = {"decision": saga.decision, "undoing": saga.undoing or None}
        if saga.shrunk or view.get("shrunk"):
            then = self._model.at(view["id"], self._budget.shrinking_until)
            may_shrink = saga.shrunk or (saga.finished and then is not None and then.finished)
            _compare(text, view, expected | {"key": saga.begin.key, "shrunk": may_shrink or None})
            return
        if saga.begin.ask == "in_order" and saga.decision is None:
            expected["step"] = next(iter(saga.remaining), None)
        _compare(text, view, expected | self._constants(view["id"], saga, view))
        for name in saga.begin.participants:
            shown = view["participants"][name]
            pending = name in saga.begin.callbacks and name in saga.awaited
            expected = {
                "vote": saga.votes.get(name),
                "acked": name in saga.acked,
                "result": _results(saga).get(name),
                "result_dropped": saga.results.get(name) == DROPPED_RESULT or None,
                "active": name in saga.active if pending else None,
                "attempts": saga.attempts.get(name, 0) if pending else None,
            }
            callback = shown.get("callback", {"attempts": None})
            _compare(f"{text} and {name}", shown | callback, expected)

    # The services' data.

    def ended(self, time: float, world: Any) -> None:
        for number, saga in self._model.latest.items():
            for name, url in saga.begin.callbacks.items():
                if url.startswith(SERVICE_URL) and not saga.given_up:
                    effect = world.services.effects.get((number, name))
                    if not self._is_final(number, saga, name, effect):
                        text = f"transaction {number} ends with {saga.decision or 'no decision'},"
                        raise Violation(SAGAS, f"{text} but {name} is {effect or 'untouched'}")

    def _is_final(self, number: int, saga: Saga, name: str, effect: str | None) -> bool:
        if saga.decision != "commit":
            return saga.decision == "abort" and effect in (None, "undone")
        if saga.begin.ask != "in_order":
            return effect == "confirmed"
        # A client that votes in place of a service takes responsibility for the step.
        return effect == "done" or name in saga.begin.votes or (number, name) in self._client_votes


def _first_interval(saga: Saga) -> float:
    return saga.options.retry_interval / 1000 or 1.0


def _timeout(saga: Saga) -> float:
    return saga.options.request_timeout / 1000 or REQUEST_TIMEOUT


def _result(body: bytes) -> bytes | None:
    try:
        return json.encode(json.decode(body))
    except DecodeError:
        return None


def _results(saga: Saga) -> dict[str, Any]:
    return {name: json.decode(data) for name, data in saga.results.items() if data}


def _compare(text: str, shown: dict[str, Any], expected: dict[str, Any]) -> None:
    for field, value in expected.items():
        if shown.get(field) != value:
            raise Violation(SAGAS, f"{text} with {field} {shown.get(field)!r}; expected {value!r}")
