"""Requests to the branches of a dtm saga, TCC or message, and the meaning of their responses.

They are not signed. The client chooses the whole body, so a signature would let it forge a native
callback.
"""

from urllib.parse import urlencode

from raftcoord.machine.transactions.dtm_plan import OPS, DtmPlan
from raftcoord.server.retries import Backoff
from raftcoord.server.saga_callbacks.messages import Attempt, InProgress, Verdict
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, NotDelivered

RETRY_INTERVAL = 10_000
"""dtm's default, in milliseconds."""
LIMITED_BACKOFF = Backoff(0.1)
"""Intervals under a `retry_limit`. dtm retries at once, and `wait_result` gets the end."""


class DtmDialect:
    """Callbacks of one transaction in dtm's format. `timeout` is `dtm.branch_timeout`."""

    def __init__(self, plan: DtmPlan, timeout: float) -> None:
        self._plan = plan
        self.timeout = timeout

    def backoff(self, attempt: Attempt) -> Backoff:
        if _is_limited(attempt):
            return LIMITED_BACKOFF
        default = min(self._plan.timeout or RETRY_INTERVAL, RETRY_INTERVAL)
        return Backoff.of(attempt.options, default / 1000)

    def request(self, attempt: Attempt) -> HttpRequest:
        plan = self._plan
        branch = plan.branch(attempt.participant)
        if branch is None:  # query_prepared; the sender's barrier row has these values
            name, op, body = "00", "msg", b""
        else:
            name, op, body = branch.id, OPS[plan.kind][attempt.record.decision], branch.payload
        query = urlencode({"gid": plan.gid, "trans_type": plan.kind, "branch_id": name, "op": op})
        return HttpRequest(
            "POST" if body else "GET",
            f"{attempt.url}{'&' if '?' in attempt.url else '?'}{query}",
            attempt.headers(),
            body,
            attempt.timeout,
        )

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        voting = attempt.record.decision is None
        if response.status == 425 or b"ONGOING" in response.body:
            # dtm counts this response against `retry_limit`.
            raise (NotDelivered if _is_limited(attempt) else InProgress)("the response was ONGOING")
        if response.status == 409 or b"FAILURE" in response.body:
            if not voting:
                raise NotDelivered("the response was FAILURE, but this request must succeed")
            return Verdict("abort")
        if response.status != 200:
            raise NotDelivered(f"the response status was {response.status}")
        return Verdict("commit" if voting else None)


def _is_limited(attempt: Attempt) -> bool:
    """Return whether this is the action of a saga with a `retry_limit`."""
    return attempt.record.decision is None and attempt.options.vote_attempts > 0
