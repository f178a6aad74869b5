"""Each answer of the package that inspects the interpreter, and that no other code inspects it."""

import asyncio
import opcode
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import raftcoord
from raftcoord.client.runtime import interpreter

INTERNALS = re.compile(
    r"\b(_getframe|_current_frames|getrefcount|gc\.is_tracked|opcode import|pythonapi"
    r"|f_(back|code|lasti|globals|locals)|(cr|gi|ag|tb)_frame)\b"
)


def test_no_other_code_inspects_the_interpreter() -> None:
    files = Path(raftcoord.__file__).parent.rglob("*.py")
    folders = {file.parent for file in files if INTERNALS.search(file.read_text("utf-8"))}
    assert folders == {Path(interpreter.__file__).parent}


def test_two_jobs_of_one_thread_have_different_roots() -> None:
    def job():
        return interpreter.current_stack()

    with ThreadPoolExecutor(1) as pool:
        first, second = pool.submit(job).result(), pool.submit(job).result()
    assert first.is_job
    assert first.root is not second.root


def test_the_function_of_a_thread_is_no_job() -> None:
    stacks = []
    thread = threading.Thread(target=lambda: stacks.append(interpreter.current_stack()))
    thread.start()
    thread.join()
    assert not stacks[0].is_job


@pytest.mark.parametrize("raises", [False, True])
def test_a_task_shows_how_it_has_ended(raises: bool) -> None:
    async def work():
        await asyncio.sleep(0)
        if raises:
            raise KeyError

    async def main():
        task = asyncio.create_task(work())
        frame = interpreter.frame_of(task)
        await asyncio.sleep(0)
        assert not interpreter.has_finished(frame)
        with suppress(KeyError):
            await task
        assert interpreter.has_finished(frame)
        assert interpreter.has_raised(frame) is raises

    asyncio.run(main())


def test_only_a_with_statement_has_a_block_and_it_closes_with_it() -> None:
    blocks = []

    class Manager:
        _begin_block = staticmethod(blocks.append)

        def __enter__(self):
            pass

        @interpreter.tracked_exit
        def __exit__(self, *error, _block=None):
            pass

    with Manager():
        assert blocks[0].is_open()
    with ExitStack() as stack:
        stack.enter_context(Manager())
    assert [block.is_open() for block in blocks] == [False]


def test_another_reference_to_a_field_is_noticed() -> None:
    fields = {"lost": threading.Event()}
    assert not interpreter.has_other_references(fields, "lost")
    assert not interpreter.has_other_references(fields, "absent")
    kept = [fields["lost"]]
    assert interpreter.has_other_references(fields, "lost")
    kept.clear()
    assert not interpreter.has_other_references(fields, "lost")


RENAMED_RETURN = """
import dis, opcode, sys
opcode.opmap = {name: code for name, code in opcode.opmap.items() if name != sys.argv[1]}
from raftcoord.client.runtime.interpreter import has_raised

def constant():
    frames.append(sys._getframe())

def variable():
    frames.append(sys._getframe())
    return frames

frames = []
constant(), variable()
assert not any(map(has_raised, frames))
"""


@pytest.mark.parametrize("name", sorted({"RETURN_VALUE", "RETURN_CONST"} & opcode.opmap.keys()))
def test_a_return_with_an_unknown_opcode_is_no_exception(name: str) -> None:
    root = Path(raftcoord.__file__).parents[1]
    subprocess.run([sys.executable, "-c", RENAMED_RETURN, name], cwd=root, check=True)
