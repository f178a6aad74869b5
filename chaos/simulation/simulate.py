"""Run one seed and check the result."""

from __future__ import annotations

import time
import warnings
from collections.abc import Sequence
from contextlib import nullcontext

from chaos.checkers import check_history
from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.restore import former_profile, restore, take_backup
from chaos.simulation.cluster.world import World
from chaos.simulation.idle_period import check_idle_leases
from chaos.simulation.judges import all_judges
from chaos.simulation.lasting_faults import check_progress
from chaos.simulation.observer import Observer, TraceHash
from chaos.simulation.outage.run import Outage
from chaos.simulation.outage.situations import OutageSituations
from chaos.simulation.outcome import Failure, Outcome, Step
from chaos.simulation.overload.leader import scaled_limits
from chaos.simulation.overload.run import play_overload
from chaos.simulation.profiles import ClientMode, Profile
from chaos.simulation.programs.run import ProgramRun
from chaos.simulation.runtime.determinism import deterministic, gc_paused
from chaos.simulation.schedule import Nemesis, draw
from chaos.simulation.situations import Situations
from chaos.simulation.violation import Violation

WHOLE_RUN_CHECKERS = frozenset(("coverage",))
"""History checkers that do not apply to a run that was cut short."""


def simulate(
    seed: int,
    profile: Profile,
    *,
    steps: Sequence[Step] | None = None,
    observers: Sequence[Observer] = (),
    until: float | None = None,
) -> Outcome:
    """Run one seed.

    Args:
        steps: the fault schedule; if None, the seed generates it.
        observers: extra observers. They run before the judges, so they see the violating event.
        until: stop after this many virtual seconds and skip the later phases.

    Returns:
        The outcome, including any violation. An exception indicates a bug in the simulation.
    """
    schedule = tuple(draw(seed, profile) if steps is None else steps)
    with warnings.catch_warnings(), gc_paused():
        if profile.programs:  # a run that is cut short drops the jobs that its clients have queued
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        return _simulate(seed, profile, schedule, observers, until)


def _simulate(
    seed: int,
    profile: Profile,
    schedule: tuple[Step, ...],
    observers: Sequence[Observer],
    until: float | None,
) -> Outcome:
    way = client_mode(seed, profile)
    trace, situations, started = TraceHash(), Situations(), time.monotonic()
    programs = ProgramRun(profile) if profile.programs else None
    observers = (
        trace,
        situations,
        *([OutageSituations(situations.reached)] if profile.outage else ()),
        *observers,
        *all_judges(),
        *(programs.observers if programs else ()),
    )
    world = World(seed, profile=profile, observers=observers, way=way)
    if profile.start == "restore":
        restore(world, take_backup(seed, former_profile(profile)))
    limits = scaled_limits() if profile.crowd else nullcontext()
    with deterministic(world.loop.time, seed), world.sizes.in_force(), limits:
        world.begin()
        nemesis = Nemesis(world, schedule)
        undecided: dict[str, int] = {}
        broken = _play(world, nemesis, programs, until, undecided)
        world.loop.close()
    return Outcome(
        seed=seed,
        profile=profile.name,
        trace=trace.hex,
        broken=broken,
        steps=schedule,
        done=dict(nemesis.done),
        counts=dict(world.clients.counts),
        seconds=world.loop.time() - world.began,
        took=time.monotonic() - started,
        way=way,
        undecided=undecided,
        situations=tuple(sorted(situations.reached)),
    )


def client_mode(seed: int, profile: Profile) -> ClientMode:
    """Return the clients' protocol for a seed.

    HTTP and the stream each get even and odd seeds.
    """
    if profile.auth and profile.way is None:
        return "stream" if seed % 3 == 0 else "http"
    every = profile.http_every
    if profile.way is not None or every <= 0:
        return profile.way or "direct"
    ways: dict[int, ClientMode] = {
        0: "http",
        every + 1: "stream",
        2 * every: "stream",
        3 * every + 1: "http",
    }
    return ways.get(seed % (4 * every), "direct")


def _play(
    world: World,
    nemesis: Nemesis,
    programs: ProgramRun | None,
    until: float | None,
    undecided: dict[str, int],
) -> Failure | None:
    try:
        if world.profile.crowd:
            play_overload(world, until)
            return None
        if programs is not None:
            programs.play(world, nemesis, until)
            return None
        outage = Outage(world) if world.profile.outage else None
        if outage is not None:
            outage.begin()
        if until is not None and until <= world.profile.seconds:
            world.run(until)
        elif outage is not None:
            world.run(world.profile.seconds)
            nemesis.end()
            outage.end()
            settle(world)
        else:
            world.run(world.profile.seconds)
            check_progress(world, nemesis)
            nemesis.end()
            settle(world)
            check_idle_leases(world)
        verdict = check_history(world.history())
        undecided.update({name: len(objects) for name, objects in verdict.undecided.items()})
        for name, found in verdict.violations.items():
            if found and (until is None or name not in WHOLE_RUN_CHECKERS):
                raise Violation(name, f"{found[0].rule}: {found[0].text}")
    except Violation as violation:
        return Failure(violation.judge, violation.text, world.loop.time() - world.began)
    world.clients.raise_error()  # last, because a violation may be its cause
    return None
