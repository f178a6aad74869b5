"""Large or compiled packages, which a test installs when it first needs them in its own process.

`.venv` lacks them, so that `python3 -m tests` needs no compiler and downloads 100 MB less. Their
versions are those of cluster/pins/external.txt.
"""

from __future__ import annotations

import atexit
import importlib
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from types import ModuleType

from tests import debian
from tests.contrib.harness.environment import uv

PACKAGES = {
    # aiomysql 0.3.2 raises TypeError for every `bytes` parameter beside PyMySQL 1.2.4.
    "aiomysql": ("aiomysql",),
    "asyncmy": ("asyncmy",),
    "django": ("Django", "asgiref", "sqlparse"),
    "dtmcli": ("dtmcli",),
    "fastapi": (
        *("fastapi", "annotated-doc", "starlette", "anyio", "sniffio"),
        *("pydantic", "pydantic_core", "annotated-types", "typing-inspection"),
        *("httpx", "httpcore", "uvicorn", "h11"),
    ),
    "mysql.connector": ("mysql-connector-python",),
    "MySQLdb": ("mysqlclient",),
    "psycopg_pool": ("psycopg-pool",),
    "sentry_sdk": ("sentry-sdk",),
}
"""The packages that each module needs beyond `.venv`."""


@cache
def folder() -> Path:
    """Return the folder of the loaded packages. A child process needs it in its PYTHONPATH."""
    path = tempfile.mkdtemp(prefix="raftcoord-packages-")
    atexit.register(shutil.rmtree, path, ignore_errors=True)
    sys.path.append(path)
    return Path(path)


@cache
def load(module: str) -> ModuleType:
    """Install and import a module of `PACKAGES`. Skip the test if it cannot be built.

    Call it in a fixture or a test, not during collection. Afterwards, `import` finds the module.
    """
    if module == "MySQLdb":
        tools = "gcc libc6-dev libmariadb-dev pkg-config"
        debian.program(_build_tools, "toolchain for mysqlclient", tools)
    target = "--python", sys.executable, "--target", folder()
    uv("pip", "install", "--no-deps", *target, *PACKAGES[module])
    importlib.invalidate_caches()
    return importlib.import_module(module)


def _build_tools() -> bool | None:
    """Return True if mysqlclient, which has no wheels for Linux, can be compiled."""
    if shutil.which("cc") and shutil.which("pkg-config"):
        for library in "libmariadb", "mysqlclient":
            if subprocess.call(["pkg-config", "--exists", library]) == 0:
                return True
    return None
