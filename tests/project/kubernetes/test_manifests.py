"""The manifests give a valid configuration, and survive the procedures of the manual."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from chaos.nemesis.network.namespaces import unsupported_reason
from raftcoord.server.config.config import load
from raftcoord.server.process import _host_names
from tests.project.kubernetes.pods import environment
from tests.project.runner import ROOT

MANIFESTS = ROOT / "docs" / "deploy" / "kubernetes"


def test_a_pod_accepts_the_names_of_its_services(tmp_path: Path) -> None:
    spec = yaml.safe_load((MANIFESTS / "base/statefulset.yaml").read_text())["spec"]
    variables = environment(spec["template"]["spec"]["containers"][0], "raftcoord-4", "shop")
    (tmp_path / "secret").write_text("0123456789abcdef")
    config = load(None, variables, {"peers.secret_file": str(tmp_path / "secret")})
    assert (len(config.members), config.is_initial) == (spec["replicas"] + 1, False)
    for name in ("raftcoord", f"raftcoord-4.{spec['serviceName']}"):
        for suffix in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local"):
            assert name + suffix in _host_names(config)


@pytest.mark.slow
@pytest.mark.parametrize("variant", ["base", "tls"])
def test_the_procedures_fail_no_request(tmp_path: Path, variant: str) -> None:
    pytest.importorskip("cryptography")
    if reason := unsupported_reason():
        pytest.skip(reason)
    if shutil.which("kubectl") is None:
        pytest.skip("rendering the manifests needs `kubectl`")
    copy = shutil.copytree(MANIFESTS, tmp_path / "manifests")
    (copy / "base/secret").write_text(os.urandom(32).hex())
    # Offline, because some wrappers of kubectl contact the configured cluster.
    rendered = subprocess.check_output(["unshare", "--net", "kubectl", "kustomize", copy / variant])
    # All processes, links and mounts of the play end with its first process.
    private = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    subprocess.run(
        [*private, sys.executable, "-m", "tests.project.kubernetes.play", tmp_path],
        input=rendered,
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        umask=0o022,
        check=True,
        timeout=800,
    )
