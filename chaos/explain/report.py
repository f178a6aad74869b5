"""The report on one seed: verdict, minimal schedule and trace."""

from __future__ import annotations

import html
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from chaos import exit_status
from chaos.checkers import check_history
from chaos.explain.recording import Recording
from chaos.explain.shrinking import Echo, Trial, shrink
from chaos.simulation import schedule
from chaos.simulation.observer import Observer
from chaos.simulation.outcome import Outcome
from chaos.simulation.profiles import Profile
from chaos.simulation.runner.campaign import command_for
from chaos.simulation.simulate import simulate


def explain(seed: int, profile: Profile, out: Path, echo: Echo) -> int:
    """Run a seed, shrink it if it fails, and write a report.

    Args:
        out: the report file; an HTML page if its suffix is .html or .htm, else plain text. The
            schedule is written next to it, with the suffix .schedule.jsonl.
        echo: prints a line of progress.

    Returns:
        The exit status for the seed.

    Raises:
        OSError: a file cannot be written.
    """
    echo(f"running seed {seed} ({profile.name})")
    with _reserved(out):
        schedule_file = out.with_suffix(".schedule.jsonl")
        trial = Trial(profile, schedule.draw(seed, profile))
        original = _play(seed, trial)
        broken = original.broken
        reductions: Sequence[str] = ()
        if broken is None:
            echo(original.doubt or "no violations")
        else:
            echo(f"{broken.judge}: {broken.text}")
            shrunk = shrink(trial, broken, partial(_play, seed), echo)
            trial, reductions = shrunk.trial, (*shrunk.log, f"tried {shrunk.runs} runs")
        recording = Recording()
        outcome = _play(seed, trial, (recording,))
        schedule.write(schedule_file, trial.schedule)
        schedule_name = shlex.quote(schedule_file.name)
        sections: dict[str, Sequence[str]] = {
            "Verdict": _verdict(outcome, recording),
            "Reproduce": [
                f"{command_for(seed, trial.profile)} --seeds {seed} --schedule {schedule_name}",
                f"{command_for(seed, profile)} --explain {seed}",
            ],
            "Schedule": [f"{step.at:11.6f}  {step.fault}" for step in trial.steps] or ["no faults"],
            "Shrinking": reductions,
            "Overview": recording.overview,
            "Trace": recording.trace,
        }
        _write(out, f"Seed {seed}, profile {profile.name}", sections)
    echo(f"wrote the report to {out} and the schedule to {schedule_file}")
    return exit_status.of_checks(violated=broken is not None, undecided=bool(original.undecided))


@contextmanager
def _reserved(out: Path) -> Iterator[None]:
    """Fail before the long search if `out` is not writable, and leave no empty file on error."""
    created = not out.exists()
    with out.open("ab"):
        pass
    try:
        yield
    except BaseException:
        if created:
            out.unlink(missing_ok=True)
        raise


def _verdict(outcome: Outcome, recording: Recording) -> list[str]:
    """Describe the violation. For a history checker's, name the operations that show it."""
    broken = outcome.broken
    if broken is None:
        return [outcome.doubt or "no violations"]
    origin = recording.world.began
    lines = [
        f"{broken.judge}: {broken.text}",
        f"detected at {broken.at:.6f} s (times in the message count from {origin:g} s)",
    ]
    found = check_history(recording.world.history()).violations.get(broken.judge)
    if found and broken.text.endswith(found[0].text):
        lines.append("operations: " + " ".join(item.id for item in found[0].operations))
    return lines


def _write(out: Path, title: str, sections: dict[str, Sequence[str]]) -> None:
    parts = [
        "\n".join((name, "-" * len(name), *lines)) for name, lines in sections.items() if lines
    ]
    text = "\n\n".join((title, *parts)) + "\n"
    if out.suffix.lower() in (".html", ".htm"):
        head = f'<!doctype html>\n<meta charset="utf-8">\n<title>{html.escape(title)}</title>'
        text = f"{head}\n<pre>{html.escape(text, quote=False)}</pre>\n"
    out.write_text(text, encoding="utf-8")


def _play(seed: int, trial: Trial, observers: tuple[Observer, ...] = ()) -> Outcome:
    return simulate(
        seed, trial.profile, steps=trial.schedule, observers=observers, until=trial.until
    )
