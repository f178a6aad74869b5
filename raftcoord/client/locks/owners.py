"""Owner names: each thread, pool job and asyncio task holds locks under its own name.

A job may end while its lock is held, as a FastAPI dependency does at its `yield`. The pool's thread
then serves other requests, so it takes a new name. A job that resumes the generator uses the old
name for that lock.
"""

import asyncio
import itertools
import os
import threading
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary, ref

from raftcoord.client.errors import Misused
from raftcoord.client.locks.askers import askers_of
from raftcoord.client.locks.holds import Caller, Hold
from raftcoord.client.options import LockSpec
from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.interpreter import Block, Stack, current_stack
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

MAX_NAME_BYTES = 100
CLIENT_NAME = "RAFTCOORD_CLIENT_NAME"
"""Environment variable with the default name of a client."""


class OwnerNames:
    """Cluster-wide unique names for the threads, jobs and tasks that use one client.

    Args:
        name: name of the client, if it has one. Clients may share a name, so 64 random bits follow.
        host, process: host name and process id, which stand in for a missing name.

    Attributes:
        prefix: the start of all names, before their last slash. No other client has it.
    """

    def __init__(self, name: str | None, host: str, process: int) -> None:
        unnamed = f"{host}/{process}/{jitter.token_hex(4)}"
        self.prefix = f"{name}/{jitter.token_hex(8)}" if name else unnamed
        self._numbers = itertools.count(1)
        self._local = threading.local()
        self._tasks: WeakKeyDictionary[asyncio.Task[Any], str] = WeakKeyDictionary()
        # Holds that began in a generator: by path and the generator's id, and by path and owner.
        self._in_generators: WeakValueDictionary[tuple[str, object], Hold]
        self._in_generators = WeakValueDictionary()

    def unique_id(self) -> str:
        """Return a new unique string, such as the owner of a slot."""
        return f"{self.prefix}:{next(self._numbers)}"

    def caller(self, spec: LockSpec) -> Caller:
        """Return the running task, or else the current job or thread, as a caller of the locks."""
        # Without a loop `current_task` raises an exception, which takes several times as long.
        task = None if asyncio._get_running_loop() is None else asyncio.current_task()
        if task is not None:
            known = self._tasks.get(task)
            if known is None:
                known = self._tasks[task] = self.new_name()
            return Caller(known, task, None, None, askers_of(task))
        thread = threading.current_thread()
        stack = None if thread is threading.main_thread() else current_stack()
        if stack is not None and (resumed := self._generator_hold(stack, spec.paths)):
            return Caller(resumed.owner, thread, stack, resumed.job_holds)
        is_job = stack is not None and stack.is_job
        seat: tuple[str, set[ref[Hold]]] | None = getattr(self._local, "seat", None)
        if seat is None or (stack is not None and is_job and _is_of_other_job(seat[1], stack)):
            seat = self._local.seat = self.new_name(), set()
        return Caller(seat[0], thread, stack, seat[1] if is_job else None)

    def new_name(self) -> str:
        """Return a name that no other owner has had."""
        return f"{self.prefix}/{next(self._numbers)}"

    def _generator_hold(self, stack: Stack, paths: list[str]) -> Hold | None:
        """Return a hold on one of the paths that began in a generator of this stack, or None."""
        for frame in stack.generators:
            for path in paths:
                hold = self._in_generators.get((path, id(frame)))
                if hold is not None and frame in hold.generators:
                    return hold
        return None

    def begin(self, spec: LockSpec, block: Block | None, owner: str | None = None) -> Hold:
        """Return the hold for an acquire by the current caller.

        Args:
            block: the `with` statement that will release the lock, if known.
            owner: name to use instead of the caller's.

        Raises:
            Misused: the thread may hold the lock for another request.
        """
        caller = self.caller(spec)
        if owner is not None:
            return Hold(spec, caller._replace(owner=owner), block)
        stack = caller.stack
        if stack is None or not (stack.generators or self._in_generators):
            return Hold(spec, caller, block)
        is_nested = self._generator_hold(stack, spec.paths) is not None
        for name, path in zip(spec.names, spec.paths, strict=True):
            earlier = self._in_generators.get((path, caller.owner))
            if earlier is not None and not is_nested and _is_next_iteration(earlier, stack):
                raise _shared_thread(name)
        hold = Hold(spec, caller, block)
        if stack.generators:
            for key in itertools.product(spec.paths, (caller.owner, *map(id, stack.generators))):
                outer = self._in_generators.get(key)
                if outer is None or not outer.is_in_generator():
                    self._in_generators[key] = hold
        return hold

    def task(self, name: str) -> asyncio.Task[Any] | None:
        """Return the task with this name, or None if it is gone or the name is a thread's."""
        if not name.startswith(self.prefix):
            return None
        return next((task for task, known in self._tasks.items() if known == name), None)


def _is_of_other_job(holds: set[ref[Hold]], stack: Stack) -> bool:
    """Return whether the holds under a thread's name belong to an earlier job of that thread."""
    roots = [hold.root for each in list(holds) if (hold := each()) is not None]
    return bool(roots) and stack.root not in roots


def _is_next_iteration(earlier: Hold, stack: Stack) -> bool:
    """Return whether a thread's own loop has left a lock in a generator and called its next job.

    Such a loop is a thread pool that `current_stack` does not know. A loop inside a known pool's
    job looks the same, but is re-entry.
    """
    site = earlier.call_site
    return (
        site is not None
        and not stack.is_job
        and earlier.root is stack.root
        and earlier.is_in_generator()
        and stack.repeats(site)
    )


def _shared_thread(name: str) -> Misused:
    text = (
        f"{name} is held by a suspended generator of this thread, which has moved on to another"
        " job: acquire and release the lock within one job, or run the jobs in a ThreadPoolExecutor"
    )
    return Misused(text, reason="shared-thread")


def parse_client_name(name: str | None) -> str | None:
    """Return the given or the default name of a client; None if it is empty. Raises Malformed."""
    name = arguments.name("name", os.environ.get(CLIENT_NAME, "") if name is None else name).strip()
    if len(name.encode()) > MAX_NAME_BYTES or not name.isprintable():
        allowed = f"up to {MAX_NAME_BYTES} bytes of printable characters"
        text = f"the client name is {arguments.shown(name)}; allowed: {allowed}"
        raise Malformed(text, field="name", allowed=allowed)
    return name or None
