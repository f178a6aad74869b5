"""Workload for the routes by which workers claim and execute the runs of a saga."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.sagas import TWO_DAYS
from chaos.workloads.workload import Workload

PREFIX, OTHER_PREFIX = "a/steps/order/", "b/steps/refund/"
STEPS = ("stock", "payment", "shipping")
ON_ABORT, ON_COMMIT = "(on_abort) apologize", "(on_commit) mail"
GATE = "(commit)"
_OLDER_VERSION = [ON_ABORT, "stock", "payment"]
"""The functions of a worker that a deployment has not reached."""
SESSION_TTLS = (2.0, 4.0, 8.0)
"""Seconds. The first often ends in the middle of a run."""
MAX_REQUESTS = 12
"""Requests of one holder, which would otherwise go from run to run for ever."""

Run = dict[str, Any]
"""The token and the transaction that a claim returns."""


def is_hook(name: str) -> bool:
    """Return whether a participant stands for a hook."""
    return name.startswith(("(on_abort) ", "(on_commit) "))


def has_function(name: str, decision: str | None) -> bool:
    """Return whether a worker must call a step, an undo or a hook for a participant's turn."""
    return name.startswith(f"(on_{decision}) ") if is_hook(name) else decision != "commit"


class Runs(Workload):
    """A process that begins runs and executes them, and that often fails at either.

    The workers of one saga use random nodes, and those of the other all use the same node. With
    access control, the process is a team whose rules change, and mostly cover only the first saga.
    """

    name = "runs"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._ttl = agent.random.choice(SESSION_TTLS)
        self._steps = _OLDER_VERSION if agent.chance(0.15) else None
        self._session: int | None = None
        self._renewed_at = 0.0
        self._credential: str | None = None
        self._begun: list[int] = []

    async def step(self) -> None:
        agent, draw = self.agent, self.agent.random.random()
        if agent.is_operator and (self._credential is None or agent.chance(0.1)):
            await self._join_team()
        prefix = OTHER_PREFIX if agent.chance(0.25) else PREFIX
        if draw < 0.3:
            await self._begin("run.begin", prefix, queued=draw < 0.15)
        elif draw < 0.4:  # as `Saga.run` does, unless it dies between the two requests
            number = await self._begin("saga.begin", prefix)
            if number is not None and agent.chance(0.7):
                await self._work(prefix, id=number)
        elif draw < 0.5 and self._begun:
            await self._interfere(prefix, agent.random.choice(self._begun[-3:]))
        else:
            await self._work(prefix, wait=agent.random.choice((None, 0.5, 2.0, 2.0)))

    async def _join_team(self) -> None:
        """Get rules for one saga or both, and a credential if it has none."""
        agent, name = self.agent, self.agent.name
        rules = [
            {"verb": "write", "kind": kind, "prefix": agent.random.choice(("a/",) * 8 + ("", "b/"))}
            for kind in ("transactions", "locks")
        ]
        if agent.chance(0.9):  # its sessions are the operator's
            rules.append({"verb": "admin", "kind": "sessions"})
        await agent.ask("rights.role", name=name, rules=rules)
        if self._credential is None:
            await agent.ask("rights.identity", name=name, roles=[name])
            self._credential = (await agent.ask("rights.credential", name=name)).answer.get(
                "credential"
            )

    async def _begin(self, kind: str, prefix: str, *, queued: bool = False) -> int | None:
        agent, choose = self.agent, self.agent.random.choice
        participants = [
            *([ON_ABORT] if agent.chance(0.4) else ()),
            *self._draw_steps(),
            *([ON_COMMIT] if agent.chance(0.3) else ()),
        ]
        begun = await agent.ask(
            kind,
            participants=participants,
            ask="in_order",
            key=prefix + agent.unique("run"),
            queued=queued or None,
            timeout=choose((0.5, 3.0, TWO_DAYS, TWO_DAYS)),
            retention=choose((0.5, None)),
            retry_interval=choose((None, 0.25, 4.0)),
            vote_attempts=choose((None, None, 1, 2)),
            undo=choose((None, "in_order")),
        )
        if not begun.ok:
            return None
        self._begun.append(number := int(begun.answer["id"]))
        return number

    def _draw_steps(self) -> list[str]:
        return list(STEPS[: self.agent.random.choice((1, 1, 2, 3))])

    async def _interfere(self, prefix: str, number: int) -> None:
        """Act as an operator, or claim a run that may be locked, finished or of another saga."""
        action = self.agent.random.choice(
            ("rollback", "retry", "retry", "forget", "claim", "claim")
        )
        if action == "claim":
            await self._work(prefix, id=number)
        else:
            await self.agent.ask(f"transaction.{action}", id=number)

    # A holder.

    async def _work(self, prefix: str, **choice: Any) -> None:
        """Claim a run under a new owner name, and execute it and those that follow."""
        agent = self.agent
        if not await self._has_session():
            return
        holder = {"prefix": prefix, "session": self._session, "owner": agent.unique("holder")}
        if prefix == OTHER_PREFIX:  # no other node may make up for a run that this one misses
            holder["node"] = agent.nodes[1 % len(agent.nodes)]
        run = await self._claim(holder, **choice)
        for _ in range(MAX_REQUESTS):
            if run is None:
                return
            if agent.chance(0.04):  # the process dies, and its successor has a new session
                self._session = None
                return
            if agent.chance(0.04):  # it stops
                break
            await agent.pause(agent.random.choice((0.0, 0.0, 0.0, 0.3)))
            await self._has_session()  # if that is a new one, the holder goes on without its lock
            run = await self._call_function(holder, run)
        if run is not None:
            await self._release(holder, run)

    async def _has_session(self) -> bool:
        """Open a session or renew it, if that is due."""
        agent, now = self.agent, self.agent.seconds()
        if self._session is not None and now > self._renewed_at + self._ttl / 3:
            kept = await agent.ask("session.keepalive", id=self._session)
            if kept.ok:
                self._renewed_at = now
            elif kept.slug in ("unknown-session", "session-gone"):
                self._session = None
        if self._session is None:
            opened = await agent.ask("session.open", ttl=self._ttl)
            self._session = int(opened.answer["id"]) if opened.ok else None
            self._renewed_at = now
        return self._session is not None

    async def _claim(self, holder: dict[str, Any], **choice: Any) -> Run | None:
        """Claim a run. Sometimes abandon that request, and mostly repeat one without a response."""
        agent = self.agent
        arguments = {**holder, **choice, "steps": self._steps, "credential": self._credential}
        patience = 10 ** agent.random.uniform(-3.5, -1.0) if agent.chance(0.2) else None
        claimed = await agent.ask("run.claim", give_up_after=patience, **arguments)
        if agent.chance(0.8 if claimed.outcome == "unknown" else 0.05):
            claimed = await agent.ask("run.claim", **arguments)
        run: Run | None = claimed.answer["run"] if claimed.ok else None
        return run

    async def _call_function(self, holder: dict[str, Any], run: Run) -> Run | None:
        """End or fail the run's next function. Return the holder's run after that."""
        agent, view = self.agent, run["transaction"]
        decision, name = view["decision"], _next_participant(view)
        if name is None:
            await self._release(holder, run)
            return None
        if agent.chance(0.12):
            failure = {"participant": name, "decision": decision, "error": "it has failed"}
            await agent.ask("run.fail", id=view["id"], **failure)
            await self._release(holder, run)
            return None
        end: dict[str, Any] = {"decision": decision}
        if decision is None:
            end["vote"] = "commit" if is_hook(name) or agent.chance(0.85) else "abort"
            end["result"] = agent.random.choice((None, agent.unique("result")))
        stepped = await self._end_step(holder, run, participant=name, **end)
        if stepped.ok and "next" in stepped.answer:
            following: Run | None = stepped.answer["next"]
            return following
        if stepped.ok and stepped.answer["exact"] and stepped.answer["decision"] is None:
            view = {**view, "step": _step_after(view, name)}
            return {**run, "transaction": view}
        return await self._claim(holder, id=0)  # which returns the run as it is now

    async def _end_step(self, holder: dict[str, Any], run: Run, **end: Any) -> Operation:
        """Send a step. Sometimes abandon or repeat it."""
        agent = self.agent
        arguments = {**holder, **end, "id": run["transaction"]["id"], "token": run["token"]}
        arguments |= {"next": agent.chance(0.7), "steps": self._steps}
        arguments["credential"] = self._credential
        patience = 10 ** agent.random.uniform(-3.5, -1.0) if agent.chance(0.1) else None
        stepped = await agent.ask("run.step", give_up_after=patience, **arguments)
        if agent.chance(0.8 if stepped.outcome == "unknown" else 0.05):
            stepped = await agent.ask("run.step", **arguments)
        return stepped

    async def _release(self, holder: dict[str, Any], run: Run) -> None:
        await self.agent.ask(
            "run.release",
            name=f"{holder['prefix']}{run['transaction']['id']}",
            session=holder["session"],
            owner=holder["owner"],
            token=run["token"],
            credential=self._credential,
        )


def _next_participant(view: dict[str, Any]) -> str | None:
    """Return the current step, or the participant that must apply the decision next."""
    if view["decision"] is None:
        return str(view["step"])
    pending = [name for name, state in view["participants"].items() if not state["acked"]]
    undos = [name for name in pending if not is_hook(name)]
    return str((undos or pending)[-1]) if pending else None


def _step_after(view: dict[str, Any], name: str) -> str:
    """Return the step that follows a vote to commit, which includes the hooks after it."""
    names = [other for other in (ON_ABORT, *STEPS, GATE) if other in view["participants"]]
    return names[names.index(name) + 1]
