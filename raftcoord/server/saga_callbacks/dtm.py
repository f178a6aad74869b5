"""Requests to the branches of a dtm saga, TCC or message, and the meaning of their responses.

They are not signed. The client chooses the whole body, so a signature would let it forge a native
callback.
"""

from urllib.parse import urlencode

from raftcoord.machine.transactions.dtm_plan import OPS, DtmPlan
from raftcoord.server.saga_callbacks.messages import Attempt, InProgress, Verdict
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, NotDelivered

RETRY_INTERVAL = 10_000
REQUEST_TIMEOUT = 3_000
"""dtm's defaults, in milliseconds."""


class DtmDialect:
    """Callbacks of one transaction in dtm's format."""

    def __init__(self, plan: DtmPlan) -> None:
        self._plan = plan
        default = min(plan.timeout or RETRY_INTERVAL, RETRY_INTERVAL)
        self.min_backoff = (plan.options.retry_interval or default) / 1000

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
            {"Content-Type": "application/json", "User-Agent": "raftcoord", **plan.options.headers},
            body,
            (plan.options.request_timeout or REQUEST_TIMEOUT) / 1000,
        )

    def verdict(self, attempt: Attempt, response: HttpResponse) -> Verdict:
        voting = attempt.record.decision is None
        if response.status == 425 or b"ONGOING" in response.body:
            raise InProgress("the response was ONGOING")
        if response.status == 409 or b"FAILURE" in response.body:
            if not voting:
                raise NotDelivered("the response was FAILURE, but this request must succeed")
            return Verdict("abort")
        if response.status != 200:
            raise NotDelivered(f"the response status was {response.status}")
        return Verdict("commit" if voting else None)
