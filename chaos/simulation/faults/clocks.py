"""Clock faults: drift, jumps and suspension."""

from __future__ import annotations

from chaos.simulation.faults.context import Act, Catalogue
from chaos.simulation.runtime.environment import SimEdges

FAULTS = Catalogue()

HONEST = 0.01
"""Maximum clock rate error under which the timing guarantees hold."""


@FAULTS.of(3)
def drift(act: Act) -> bool:
    """Change one member's clock rate, within the tolerated error."""
    return _run_at(act, 1.0 + act.rng.uniform(-HONEST, HONEST)) is not None


@FAULTS.rare(3)
def wild_clock(act: Act) -> bool:
    """Temporarily run one member's clock at half to twice the normal rate."""
    edges = _run_at(act, act.rng.choice((0.5, 0.8, 1.25, 2.0)) * act.rng.uniform(0.95, 1.05))
    if edges is None:
        return False
    act.world.clocks_honest = False
    act.until(act.rng.uniform(0.5, 8.0), edges.run_clock_at, 1.0)
    return True


@FAULTS.rare(3)
def leap(act: Act) -> bool:
    """Move one member's clock forward, as after a pause of its virtual machine."""
    name = act.member()
    edges = act.world.hosts[name].edges
    if edges is None:
        return False
    act.world.clocks_honest = False
    seconds = act.rng.choice((0.1, 1.0, 10.0, 3600.0)) * act.rng.uniform(0.5, 1.5)
    edges.jump_clock(seconds)
    act.note(f"{name} by {seconds:.2f} s")
    return True


@FAULTS.rare(2)
def suspend(act: Act) -> bool:
    """Suspend one host together with its clock, so that it cannot detect the gap."""
    world, name = act.world, act.running()
    edges = None if name is None else world.hosts[name].edges
    if name is None or edges is None:
        return False
    world.clocks_honest = False
    life, rate, seconds = world.hosts[name].life, edges.rate, act.rng.uniform(0.2, 8.0)
    world.pause(name)
    edges.run_clock_at(0.0)
    act.note(f"{name} for {seconds:.2f} s")

    def go_on() -> None:
        edges.run_clock_at(rate)
        if world.hosts[name].life == life:
            world.resume(name)

    act.until(seconds, go_on)
    return True


def _run_at(act: Act, rate: float) -> SimEdges | None:
    name = act.member()
    edges = act.world.hosts[name].edges
    if edges is not None:
        edges.run_clock_at(rate)
        act.note(f"{name} at {rate:.4f}")
    return edges
