"""The shop of docs/examples, installed and run with the commands of its page.

This runs it under `local chaos` with all faults, once with safe and once with unsafe steps for each
seed. The exit status is 0 if every safe run passed, and every unsafe run lost stock or money:

    .venv/bin/python -m tests.project.shop --database mysql --database sqlite 1 2 3
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import product
from pathlib import Path

from tests.contrib.harness import mysql_server, servers
from tests.contrib.harness.environment import Environment
from tests.project.constraints import all_pins, write_constraints
from tests.project.reader import DOCS, blocks

SETUP, SERVE, ORDER, RESPONSE, TEST, CHAOS = blocks("docs/guides/examples.md")[2:]
DATABASES = ("postgresql", *mysql_server.KINDS, "sqlite")
OTHER_DRIVERS = ("asyncmy", "PyMySQL", "aiosqlite")
PAGE_URL = "postgresql+psycopg:///shop_test"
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
        file.write_text(f"import unsafe_steps\n{file.read_text()}")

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
        commands = CHAOS.replace(PAGE_URL, f'"${{TEST_DATABASE_URL:-{PAGE_URL}}}"')
        return self.run(commands.replace("local chaos", f"local chaos {options}"))


@contextmanager
def installed(folder: Path) -> Iterator[dict[str, str]]:
    """Install the packages, create the databases, and yield the variables of a shell."""
    install, create_databases = SETUP.split("\n", 1)
    environment = Environment(folder)
    packages = install.replace("'", "").split()[2:]
    environment.pip("install", str(environment.wheel), *packages, *OTHER_DRIVERS)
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


@contextmanager
def database(kind: str) -> Iterator[dict[str, str]]:
    """Yield the variables that switch the shop's tests and chaos runs to one of `DATABASES`."""
    if kind == "mysql" or kind == "mariadb":
        with closing(mysql_server.Server(kind)) as server:
            yield {"TEST_DATABASE_URL": server.url(driver="asyncmy")}
    elif kind == "sqlite":
        yield {"TEST_DATABASE_URL": "sqlite+aiosqlite:///shop_test.db"}
    else:
        yield {}  # the shop's default, which `installed` has created


def judge(folder: Path, variables: dict[str, str], seed: int) -> dict[str, bool]:
    """Run the shop under chaos with safe and with unsafe steps, and return the two verdicts."""
    status, output = Shop(folder / "safe", variables).run_chaos(f"--seed {seed}")
    print(output, flush=True)
    verdicts = {"safe steps pass": status == 0}

    unsafe = Shop(folder / "unsafe", variables)
    unsafe.make_unsafe()
    status, output = unsafe.run_chaos(f"--seed {seed}")
    print(output, flush=True)
    verdicts["unsafe steps fail"] = status == 1 and WRONG_TOTAL.search(output) is not None
    return verdicts


def main(kinds: list[str], seeds: list[int]) -> int:
    verdicts = {}
    with tempfile.TemporaryDirectory(prefix="shop-") as name:
        folder = Path(name)
        os.environ.setdefault("PIP_CONSTRAINT", write_constraints(folder, all_pins()))
        with installed(folder / "venv") as variables:
            for kind, seed in product(kinds, seeds):
                with database(kind) as url:
                    found = judge(Path(tempfile.mkdtemp(dir=folder)), variables | url, seed)
                for claim, holds in found.items():
                    verdicts[f"{kind}, seed {seed}: {claim}"] = holds
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run the shop under `local chaos`.")
    parser.add_argument(
        "--database", action="append", choices=DATABASES, help="repeatable; default: postgresql"
    )
    parser.add_argument("seeds", nargs="*", type=int, default=[1])
    options = parser.parse_args()
    sys.exit(main(options.database or ["postgresql"], options.seeds))
