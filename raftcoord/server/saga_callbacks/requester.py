"""One attempt of a callback: its request, its redirects, and what to record about the response."""

import asyncio
import logging
from collections.abc import Iterable
from typing import NamedTuple

from raftcoord.commands import AttemptReport, TransactionBounds
from raftcoord.server.retries import MAX_RETRY_AFTER
from raftcoord.server.saga_callbacks import urls
from raftcoord.server.saga_callbacks.limits import Health
from raftcoord.server.saga_callbacks.messages import Attempt, InProgress, Verdict
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, NotDelivered, Sender
from raftcoord.shared.network import retry_after
from raftcoord.validation.callback_urls import InvalidUrl

_log = logging.getLogger("raftcoord.callbacks")

MAX_REDIRECTS = 3
HIDDEN = "[hidden]"
MIN_SECRET = 4
"""Characters from which a header value is hidden. Hiding "1" or "en" would garble every text."""
_REDIRECTS = (307, 308)
"""The redirects that keep the method and body (RFC 9110 §15.4)."""
_OVERLOAD = (408, 429, 502, 503, 504)
_QUOTED_BYTES = 4 * TransactionBounds.CALLBACK_ERROR + TransactionBounds.CALLBACK_HEADERS_BYTES
"""Start of a body that is searched for header values, so that none is cut before it is hidden."""


class Outcome(NamedTuple):
    """Result of an attempt. No text contains a value of the transaction's headers.

    Attributes:
        verdict: None if the request must be repeated.
        health: None if nothing was sent.
        problem: why the request must be repeated.
        retry_after: seconds that the participant asks the leader to wait.
    """

    verdict: Verdict | None
    report: AttemptReport
    health: Health | None = None
    problem: str = ""
    retry_after: float = 0.0

    @property
    def failed(self) -> bool:
        return self.verdict is None and not self.report.ongoing

    @property
    def label(self) -> str:
        """Value of the label `outcome` in the metrics."""
        if self.verdict is None:
            return "failed" if self.failed else "ongoing"
        return "refused" if self.verdict.vote == "abort" else "ok"


class Requester:
    """Sender of attempts to the URLs that the operator allows."""

    def __init__(self, sender: Sender, allowed: urls.AllowList) -> None:
        self._sender = sender
        self._allowed = allowed

    async def attempt(self, attempt: Attempt) -> Outcome:
        """Send a callback and interpret the response. Any error becomes a failed outcome."""
        now = asyncio.get_running_loop().time
        began, timeout, secrets = now(), attempt.timeout, attempt.options.headers.values()
        response, health = HttpResponse(0), None
        try:
            self._require_allowed(attempt.url, "the URL")
            request = attempt.dialect.request(attempt)
            health = Health(True, timeout, timeout)
            response = await self._sender.send(request)
            for _ in range(MAX_REDIRECTS):
                if response.status not in _REDIRECTS:
                    break
                request = self._redirected(request, response, began + timeout - now())
                response = HttpResponse(0)
                response = await self._sender.send(request)
            health = Health(response.status in _OVERLOAD, now() - began, timeout)
            if response.status in _REDIRECTS:
                raise NotDelivered(f"the request was redirected more than {MAX_REDIRECTS} times")
            verdict = attempt.dialect.verdict(attempt, response)
        except NotDelivered as error:
            problem, in_progress = _quoted(str(error), secrets), isinstance(error, InProgress)
        except Exception as bug:  # noqa: BLE001  # other callbacks must continue
            _log.exception("a callback failed: transaction %d, %s", *attempt[:2])
            problem, in_progress = f"internal error: {type(bug).__name__}", False
        else:
            text = _body_start(response, secrets) if verdict.vote == "abort" else ""
            return Outcome(verdict, AttemptReport(response.status, text), health)
        is_final = response.status not in (0, *_REDIRECTS)
        text = _body_start(response, secrets) if is_final else problem
        wait = retry_after(response.headers, self._sender.time(), MAX_RETRY_AFTER)
        report = AttemptReport(response.status, text, ongoing=in_progress)
        return Outcome(None, report, health, problem, wait)

    def _require_allowed(self, url: str, what: str) -> None:
        try:
            if not self._allowed.allows(url):
                raise NotDelivered(f"callbacks.allow does not allow {what}")
        except InvalidUrl as error:
            raise NotDelivered(f"{what} {error}") from None

    def _redirected(self, request: HttpRequest, response: HttpResponse, left: float) -> HttpRequest:
        """Return the request that follows a redirect within `left` seconds. Raises NotDelivered."""
        try:
            url = urls.redirect_target(request.url, response.headers.get("Location", ""))
        except InvalidUrl as error:
            raise NotDelivered(f"the redirect {error}") from None
        # The query has no bearing on the allow list, and dtm's may contain "..".
        target = urls.endpoint(url)
        self._require_allowed(target, f"the redirect to {target}")
        return request._replace(url=url, timeout=max(round(left, 3), 0.001))


def _body_start(response: HttpResponse, secrets: Iterable[str]) -> str:
    return _quoted(response.body[:_QUOTED_BYTES].decode(errors="replace").strip(), secrets)


def _quoted(text: str, secrets: Iterable[str]) -> str:
    """Return the start of a participant's text, without header values that it echoes.

    The last word of a value is hidden on its own too: it is the token of "Bearer TOKEN".
    """
    parts = {part for value in secrets for part in (value.strip(), *value.split()[-1:])}
    for part in sorted(parts, key=lambda one: (-len(one), one)):
        if len(part) >= MIN_SECRET:
            text = text.replace(part, HIDDEN)
    # An error may quote bytes of a malformed response, which the log could not encode.
    return text[: TransactionBounds.CALLBACK_ERROR].encode(errors="replace").decode()
