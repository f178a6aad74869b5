"""The log of repeated failures, in virtual time."""

import logging

import pytest

from raftcoord.client.runtime import failure_log
from raftcoord.client.runtime.failure_log import FORGET_AFTER, REPEAT_INTERVAL, FailureLog, one_line


class Scene:
    """A `FailureLog` with a clock that the test sets."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.now = 0.0
        self.log = FailureLog(logging.getLogger(__name__))
        self._caplog = caplog

    def fail(self, error: Exception, subject: str = "job") -> None:
        try:
            raise error
        except Exception as caught:  # noqa: BLE001
            self.log.failed(subject, caught)

    def lines(self) -> list[tuple[str, bool]]:
        """Return each message, and whether it has a traceback."""
        return [(each.getMessage(), bool(each.exc_info)) for each in self._caplog.records]


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Scene:
    made = Scene(caplog)
    monkeypatch.setattr(failure_log, "now", lambda: made.now)
    return made


def test_repeats_are_counted_in_one_line_for_each_interval(scene: Scene) -> None:
    for step in range(9):
        scene.now = step * REPEAT_INTERVAL / 4
        scene.fail(ValueError(f"tenant {step}"), f"job {step}")
    assert scene.lines() == [
        ("job 0 failed", True),
        ("job 4 failed: ValueError: tenant 4 (4 such failures since the last report)", False),
        ("job 8 failed: ValueError: tenant 8 (4 such failures since the last report)", False),
    ]


def test_another_class_or_place_gets_its_own_traceback(scene: Scene) -> None:
    scene.fail(ValueError())
    scene.fail(KeyError())
    try:
        int("x")
    except ValueError as error:
        scene.log.failed("job", error)
    assert scene.lines() == [("job failed", True)] * 3


def test_traceback_returns_only_after_a_quiet_time(scene: Scene) -> None:
    for pause in (0, FORGET_AFTER, FORGET_AFTER, FORGET_AFTER + 1):
        scene.now += pause
        scene.fail(ValueError())
    assert [has_traceback for _, has_traceback in scene.lines()] == [True, False, False, True]


def test_least_recent_kind_is_forgotten(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failure_log, "MAX_KINDS", 2)
    for kind in (ValueError, KeyError, ValueError, OSError, ValueError, KeyError):
        scene.fail(kind(), kind.__name__)
    logged = [text.removesuffix(" failed") for text, _ in scene.lines()]
    assert logged == ["ValueError", "KeyError", "OSError", "KeyError"]


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ValueError("first\nsecond"), "ValueError: first"),
        (TimeoutError(), "TimeoutError"),
        (OSError("file \udcff"), "OSError: file \\udcff"),
        (SyntaxError("no element", ("feed.xml", 1, 2, "<a")), "SyntaxError: no element"),
        (Unprintable(), f"{__name__}.Unprintable: <exception str() failed>"),
    ],
)
def test_one_line_has_the_class_and_is_valid_utf8(error: Exception, expected: str) -> None:
    assert one_line(error) == expected


@pytest.mark.parametrize("wrap", ["group", "cause"])
def test_new_error_inside_a_known_one_gets_a_traceback(scene: Scene, wrap: str) -> None:
    for inner in ConnectionError(), ConnectionError(), KeyError():
        error = ExceptionGroup("tasks", [inner]) if wrap == "group" else RuntimeError()
        error.__cause__ = error if wrap == "group" else inner
        scene.fail(error)
    assert scene.lines() == [("job failed", True)] * 2


def test_line_for_a_group_names_its_first_member() -> None:
    group = ExceptionGroup("outer", [ExceptionGroup("inner", [KeyError("a")]), OSError()])
    assert one_line(group) == "KeyError: 'a'"
