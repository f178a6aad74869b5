"""A pool's process has no signal handler until it uses a client. Other children have one.

A handler would not run during a call in C, and the pool would wait for that call.
"""

import os
import subprocess
import sys

import pytest

from tests.client.harness import WAIT_TIMEOUT
from tests.project.runner import ROOT

JOBS = """
import os, signal
from raftcoord import Client

client = Client(os.environ["ADDRESS"])

def has_handler(lock=None):
    if lock:
        client.lock(lock, ttl=600).acquire()
    return signal.getsignal(signal.SIGTERM) != signal.SIG_DFL
"""
MAIN = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor

if sys.argv[2] != "late":
    import jobs

def report():
    import jobs
    print("child", jobs.has_handler(), flush=True)

if __name__ == "__main__":
    import jobs
    context = multiprocessing.get_context(sys.argv[1])
    context.set_forkserver_preload(["jobs"] if sys.argv[2] == "preloaded" else [])
    with context.Pool(1) as pool:
        print("pool", *(pool.apply(jobs.has_handler, [lock]) for lock in (None, "a")), flush=True)
        pool.close()
        pool.join()
    with ProcessPoolExecutor(1, context) as executor:
        print("executor", *executor.map(jobs.has_handler, [None, "b"]), flush=True)
    child = context.Process(target=report)
    child.start()
    child.join()
    print("parent", jobs.has_handler())
"""


@pytest.mark.parametrize(
    ("method", "client_import"),
    [
        ("fork", "early"),
        ("spawn", "early"),
        ("spawn", "late"),
        ("forkserver", "early"),
        ("forkserver", "preloaded"),
    ],
)
def test_pools_process_has_no_handler_until_it_uses_a_client(
    cluster, tmp_path, method, client_import
):
    (tmp_path / "jobs.py").write_text(JOBS)
    (tmp_path / "main.py").write_text(MAIN)
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "main.py", method, client_import],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(ROOT), "ADDRESS": cluster.address},
        capture_output=True,
        text=True,
        timeout=3 * WAIT_TIMEOUT,
    )
    expected = ["pool False True", "executor False True", "child True", "parent True"]
    if (method, client_import) == ("spawn", "early"):  # it looks like any child during the import
        expected[1] = "executor True True"
    assert (done.stdout.splitlines(), done.stderr) == (expected, "")
    assert cluster.holders("a") == cluster.holders("b") == []
