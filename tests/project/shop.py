"""The shop of docs/examples, installed and run with the commands of its page.

This runs it under `local chaos` with all faults, once with safe and once with unsafe steps for each
seed. The exit status is 0 if every safe run passed, and every unsafe run lost stock or money:

    .venv/bin/python -m tests.project.shop 1 2 3 4 5
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from tests.contrib import servers
from tests.contrib.environment import Environment
from tests.project.constraints import all_pins, write_constraints
from tests.project.reader import DOCS, blocks

SETUP, SERVE, ORDER, RESPONSE, TEST, CHAOS = blocks("docs/guides/examples.md")[2:]
WRONG_TOTAL = re.compile(r"^(stock|money): ", re.M)


class Shop:
    """A copy of the shop's folder, and a shell in it."""

    def __init__(self, folder: Path, variables: dict[str, str]) -> None:
        self.folder = folder
        self.variables = variables
        caches = shutil.ignore_patterns("__pycache__", ".*")
        shutil.copytree(DOCS / "examples/shop", folder, ignore=caches)

    def make_unsafe(self) -> None:
        """Let `reserve`, `charge` and their undos do their work again when they repeat."""
        shutil.copy(Path(__file__).with_name("unsafe_steps.py"), self.folder)
        file = self.folder / "checkout.py"
        code = file.read_text().replace("postgres.async_step(", "unsafe_steps.async_step(")
        file.write_text(f"import unsafe_steps\n{code}")

    @contextmanager
    def start(self, commands: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
        """Run commands in the background, and interrupt them at the end of the block."""
        with subprocess.Popen(
            ["bash", "-euc", commands],
            cwd=self.folder,
            env=self.variables | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)

    def run(self, commands: str, **variables: str) -> tuple[int, str]:
        """Return the exit status and the output of commands."""
        with self.start(commands, **variables) as process:
            output, _ = process.communicate(timeout=300)
        return process.returncode, output

    def run_chaos(self, options: str) -> tuple[int, str]:
        """Run the page's `local chaos` with further options."""
        return self.run(CHAOS.replace("local chaos", f"local chaos {options}"))


@contextmanager
def installed(folder: Path) -> Iterator[dict[str, str]]:
    """Install the packages, create the databases, and yield the variables of a shell."""
    install, create_databases = SETUP.split("\n", 1)
    environment = Environment(folder)
    environment.pip("install", str(environment.wheel), *install.replace("'", "").split()[2:])
    inherited = ("PYTHON", "PYTEST", "PG", "RAFTCOORD_", "DATABASE_URL", "TEST_DATABASE_URL")
    with closing(servers.Server()) as server:
        path = (folder / "bin", servers.programs(), os.environ["PATH"])
        variables = {
            **{key: value for key, value in os.environ.items() if not key.startswith(inherited)},
            "PATH": os.pathsep.join(map(str, path)),
            "PGHOST": str(server.folder),
            "PGUSER": servers.USER,
        }
        subprocess.run(["bash", "-euc", create_databases], env=variables, check=True)
        yield variables


def main(seeds: list[int]) -> int:
    verdicts = {}
    with tempfile.TemporaryDirectory(prefix="shop-") as name:
        folder = Path(name)
        os.environ.setdefault("PIP_CONSTRAINT", write_constraints(folder, all_pins()))
        with installed(folder / "venv") as variables:
            safe = Shop(folder / "safe", variables)
            unsafe = Shop(folder / "unsafe", variables)
            unsafe.make_unsafe()
            for seed in seeds:
                status, output = safe.run_chaos(f"--seed {seed}")
                print(output, flush=True)
                verdicts[f"seed {seed}: safe steps pass"] = status == 0

                status, output = unsafe.run_chaos(f"--seed {seed}")
                print(output, flush=True)
                is_detected = status == 1 and WRONG_TOTAL.search(output) is not None
                verdicts[f"seed {seed}: unsafe steps fail"] = is_detected
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main([int(seed) for seed in sys.argv[1:]] or [1]))
