"""`raftcoord worker` as a process."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.cluster.harness import wait_for
from tests.project.runner import ROOT


class Worker:
    """A worker whose stdout and stderr go to one file, with Python's default buffering."""

    def __init__(self, folder, arguments, variables):
        self._log = folder / f"log-{len(list(folder.glob('log-*')))}"
        inherited = {
            name: value
            for name, value in os.environ.items()
            if name not in ("PYTHONUNBUFFERED", "RAFTCOORD_NODES")
        }
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", "raftcoord", "worker", *arguments],
                cwd=folder,
                env=inherited | variables | {"PYTHONPATH": f"{ROOT}:{folder / 'site'}"},
                stdout=log,
                stderr=log,
            )

    def log(self):
        return self._log.read_text()

    def expect(self, text):
        def has_printed():
            is_running = self.process.poll() is None
            assert is_running or text in self.log(), self.log()
            return text in self.log()

        wait_for(has_printed, f"the worker to print {text}")

    def stop(self, number=signal.SIGTERM):
        self.process.send_signal(number)
        self.expect("stopping")


@contextmanager
def workers_in(folder, address):
    """Yield a function that starts a worker, with `--nodes` unless it gets `nodes=None`."""
    with ExitStack() as exits:

        def start(*arguments, nodes=address, **variables):
            worker = Worker(folder, [*(["--nodes", nodes] if nodes else []), *arguments], variables)
            exits.callback(worker.process.wait)
            exits.callback(worker.process.kill)
            return worker

        yield start
