"""Follow the README, the start, the guides and zh.md in order, in one folder, and twice."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.project.reader import DOCS, Reader, code_blocks
from tests.project.runner import ROOT
from tests.project.tour import README, RUN_ELSEWHERE, Tour, pages_of

PAGES = pages_of(DOCS)


@pytest.fixture
def tour(tmp_path: Path) -> Iterator[Tour]:
    made = Tour(tmp_path, DOCS)
    yield made
    made.manage("down")


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_pages_run_in_order_and_twice(tour: Tour, subtests: pytest.Subtests) -> None:
    for reading in (1, 2):
        for pages in ([README, *PAGES], ["zh.md"]):  # each begins by starting the cluster
            for page in pages:
                with subtests.test(page=page, reading=reading):
                    tour.follow(page)
            tour.manage("down")


@pytest.mark.parametrize(("page", "test"), RUN_ELSEWHERE.items())
def test_other_pages_have_a_test(page: str, test: str) -> None:
    assert code_blocks(page)
    assert page in (ROOT / test).read_text()


def test_navigation_has_every_guide() -> None:
    assert {*DOCS.glob("start/*.md"), *DOCS.glob("guides/*.md")} < {DOCS / page for page in PAGES}


def test_reader_notices_a_different_response_and_a_failed_command(tmp_path: Path) -> None:
    reader = Reader(tmp_path, 8080)
    reader.follow("sh", """echo '{"token":7,"status":409}'""")
    reader.follow("json", '{"token":1,"status":409}')
    for block in (("json", '{"token":7,"status":400}'), ("sh", "false | cat\ntrue")):
        with pytest.raises(AssertionError):
            reader.follow(*block)
