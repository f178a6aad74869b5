"""The warnings of blocking calls share a thread."""

from unittest.mock import Mock

import pytest

from raftcoord.contrib import stalls


@pytest.fixture
def start(monkeypatch):
    """Provide the function that starts threads. It starts none, and checks do not pause."""
    timers, made = stalls._Timers(), Mock()
    monkeypatch.setattr(stalls, "_timers_of", lambda process: timers)
    monkeypatch.setattr(stalls, "threads", Mock(start=made))
    monkeypatch.setattr(stalls, "CHECK_INTERVAL", 0)
    monkeypatch.setattr(stalls, "WARN_AFTER", 0)
    return made


def test_calls_share_a_thread_and_only_blocked_ones_warn(start):
    log = Mock()
    with stalls.warn_if_blocked(log, "ended", ""):
        pass
    with stalls.warn_if_blocked(log, "first", ""), stalls.warn_if_blocked(log, "second", ""):
        start.assert_called_once()
        start.call_args.args[1]()
    assert [each.args[1] for each in log.warning.call_args_list] == ["first", "second"]


def test_call_after_the_end_of_the_thread_starts_another(start):
    for count in 1, 2:
        with stalls.warn_if_blocked(Mock(), "call", ""):
            assert start.call_count == count
        start.call_args.args[1]()
