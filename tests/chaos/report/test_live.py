"""The progress display, with and without a terminal."""

import io

from chaos.report.live import PLAIN, Live


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True

    def visible(self) -> list[str]:
        return [line.rpartition("\r\x1b[K")[2] for line in self.getvalue().split("\n")]


def test_status_line_stays_below_the_output_and_never_wraps() -> None:
    out = Terminal()
    live = Live(out, 60.0)
    live.status(fault="x" * 300)
    live.line("kill n2")
    permanent, status = out.visible()
    assert permanent == "kill n2"
    assert 70 < len(status) < 80
    live.close()
    assert out.visible() == ["kill n2", ""]


def test_status_is_periodic_without_a_terminal() -> None:
    out, seconds = io.StringIO(), iter(range(100))
    live = Live(out, None, lambda: next(seconds))
    for _ in range(int(2 * PLAIN)):
        live.status(accepted=1)
    assert len(out.getvalue().splitlines()) == 2
