"""Clients generated from a node's /openapi.json compile, and can use that node.

The TypeScript client needs node and npm on the PATH, and the Go client needs go and java.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.local.data.layout import free_port
from tests.cluster.own_nodes import NodeProcess

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
GENERATOR = "openapi-generator-cli==7.26.0"


def needs(*programs: str) -> pytest.MarkDecorator:
    missing = [program for program in programs if not shutil.which(program)]
    return pytest.mark.skipif(bool(missing), reason=f"not on the PATH: {', '.join(missing)}")


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """Yield the URL of a node whose tokens and ring versions exceed 32 bits, as its ids do."""
    port = free_port(1)
    node = NodeProcess(tmp_path, "--dev", "--port", str(port), "--cluster-first-token", str(2**40))
    try:
        node.ready(port)
        yield f"http://127.0.0.1:{port}"
    finally:
        node.process.kill()
        node.ended()


def run(folder: Path, program: str, arguments: str) -> str:
    command = [program, *arguments.split()]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def assert_results(output: str) -> None:
    results = json.loads(output)
    assert min(results.pop("ids")) > 2**32
    assert results == {
        "meta": {"host": "a"},
        "error": "lock-held",
        "members": ["cache-1"],
        "value": {"workers": 4},
        "decision": "commit",
    }


@needs("node", "npm")
def test_typescript_client(url: str, tmp_path: Path) -> None:
    for name in ("package.json", "package-lock.json", "scenario.ts"):
        shutil.copy(HERE / name, tmp_path)
    run(tmp_path, "npm", "ci --ignore-scripts --no-audit --no-fund")
    run(tmp_path, "node_modules/.bin/openapi-typescript", f"{url}/openapi.json -o raftcoord.d.ts")
    run(tmp_path, "node_modules/.bin/tsc", "--strict --module nodenext scenario.ts")
    assert_results(run(tmp_path, "node", f"scenario.js {url}"))


@needs("go", "java")
def test_go_client(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GOPROXY", "off")  # the client needs only the standard library
    monkeypatch.setenv("CGO_ENABLED", "0")
    shutil.copy(HERE / "scenario.go", tmp_path)
    run(tmp_path, sys.executable, f"-m pip install -q --no-deps --target tools {GENERATOR}")
    # The generator and the client run too briefly to gain from optimized code.
    run(
        tmp_path,
        "java",
        "-XX:TieredStopAtLevel=1 -jar tools/openapi_generator_cli/openapi-generator.jar"
        f" generate -g go -i {url}/openapi.json -o raftcoord --package-name raftcoord"
        " -p withGoMod=false,disallowAdditionalPropertiesIfNotPresent=false"
        " --global-property apiTests=false,apiDocs=false,modelDocs=false",
    )
    monkeypatch.setenv("GOFLAGS", "'-gcflags=all=-N -l -dwarf=false'")
    monkeypatch.setenv("GOGC", "400")  # the compiler then collects garbage less often
    run(tmp_path, "go", "mod init scenario")
    assert_results(run(tmp_path, "go", f"run scenario.go {url}"))
