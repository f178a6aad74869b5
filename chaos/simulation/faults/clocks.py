"""Clock faults: drift, jumps and suspension."""

from __future__ import annotations

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.processes import pause_process
from chaos.simulation.runtime.environment import SimEnvironment

FAULTS = FaultRegistry()

TOLERATED_DRIFT = 0.01
"""Maximum clock rate error under which the timing guarantees hold."""


@FAULTS.register(3)
def drift(ctx: FaultContext) -> bool:
    """Change one member's clock rate, within the tolerated error."""
    return _run_at(ctx, 1.0 + ctx.rng.uniform(-TOLERATED_DRIFT, TOLERATED_DRIFT)) is not None


@FAULTS.register(3, rare=True)
def wild_clock(ctx: FaultContext) -> bool:
    """Temporarily run one member's clock at half to twice the normal rate."""
    env = _run_at(ctx, ctx.rng.choice((0.5, 0.8, 1.25, 2.0)) * ctx.rng.uniform(0.95, 1.05))
    if env is None:
        return False
    ctx.world.clocks_honest = False
    ctx.until(ctx.rng.uniform(0.5, 8.0), env.run_clock_at, 1.0)
    return True


@FAULTS.register(3, rare=True)
def leap(ctx: FaultContext) -> bool:
    """Move one member's clock forward, as after a pause of its virtual machine."""
    name = ctx.member()
    env = ctx.world.hosts[name].env
    if env is None:
        return False
    ctx.world.clocks_honest = False
    seconds = ctx.rng.choice((0.1, 1.0, 10.0, 3600.0)) * ctx.rng.uniform(0.5, 1.5)
    env.jump_clock(seconds)
    ctx.note(f"{name} by {seconds:.2f} s")
    return True


@FAULTS.register(2, rare=True)
def suspend(ctx: FaultContext) -> bool:
    """Suspend one host together with its clock, so that it cannot detect the gap."""
    world, name = ctx.world, ctx.running()
    env = None if name is None else world.hosts[name].env
    if name is None or env is None:
        return False
    world.clocks_honest = False
    rate, seconds = env.rate, ctx.rng.uniform(0.2, 8.0)
    resume_process = pause_process(ctx, name)
    env.run_clock_at(0.0)
    ctx.note(f"{name} for {seconds:.2f} s")

    def resume() -> None:
        env.run_clock_at(rate)
        resume_process()

    ctx.until(seconds, resume)
    return True


def _run_at(ctx: FaultContext, rate: float) -> SimEnvironment | None:
    name = ctx.member()
    env = ctx.world.hosts[name].env
    if env is not None:
        env.run_clock_at(rate)
        ctx.note(f"{name} at {rate:.4f}")
    return env
