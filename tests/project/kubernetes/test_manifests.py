"""The manifests give a valid configuration, and survive the procedures of the manual."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from chaos.nemesis.network.namespaces import unsupported_reason
from raftcoord.server.config.config import load
from raftcoord.server.flow import departure
from raftcoord.server.process import _host_names
from tests.project.kubernetes.network import DNS_CACHE
from tests.project.kubernetes.pods import environment
from tests.project.runner import ROOT
from tests.released import LATEST, released_build

MANIFESTS = ROOT / "docs" / "deploy" / "kubernetes"
SHUTDOWN = 5
"""Seconds that the manual allows for a shutdown after the wait."""


def test_a_pod_accepts_the_names_of_its_services(tmp_path: Path) -> None:
    spec = yaml.safe_load((MANIFESTS / "base/statefulset.yaml").read_text())["spec"]
    variables = environment(spec["template"]["spec"]["containers"][0], "raftcoord-4", "shop")
    (tmp_path / "secret").write_text("0123456789abcdef")
    config = load(None, variables, {"peers.secret_file": str(tmp_path / "secret")})
    assert (len(config.members), config.is_initial) == (spec["replicas"] + 1, False)
    for name in ("raftcoord", f"raftcoord-4.{spec['serviceName']}"):
        for suffix in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local"):
            assert name + suffix in _host_names(config)


def test_the_grace_period_covers_the_wait_for_the_quorum() -> None:
    spec = yaml.safe_load((MANIFESTS / "base/statefulset.yaml").read_text())["spec"]
    pod = spec["template"]["spec"]
    (container,) = pod["containers"]
    pre_stop = float(container["lifecycle"]["preStop"]["exec"]["command"][1])
    wait = float(environment(container, "raftcoord-0", "shop")["RAFTCOORD_NODE_STOP_WAIT"])
    stop = pre_stop + departure.TIMEOUT + SHUTDOWN
    assert DNS_CACHE < wait <= pod["terminationGracePeriodSeconds"] - stop


def test_the_cron_job_names_the_cluster_of_the_pods() -> None:
    _, job = yaml.safe_load_all((MANIFESTS / "backup.yaml").read_text())
    nodes = yaml.safe_load((MANIFESTS / "base/statefulset.yaml").read_text())
    job_name, pod_name = (
        variable["value"]
        for spec in (job["spec"]["jobTemplate"]["spec"], nodes["spec"])
        for variable in spec["template"]["spec"]["containers"][0]["env"]
        if variable["name"] == "RAFTCOORD_CLUSTER_NAME"
    )
    assert job_name == pod_name


def test_the_recovery_names_the_cluster_but_is_not_one_of_its_pods() -> None:
    recovery, nodes = (
        yaml.safe_load((MANIFESTS / name).read_text())["spec"]["template"]
        for name in ("recovery.yaml", "base/statefulset.yaml")
    )
    assert not recovery["metadata"]["labels"].items() & nodes["metadata"]["labels"].items()
    (name,) = (
        variable
        for variable in nodes["spec"]["containers"][0]["env"]
        if variable["name"] == "RAFTCOORD_CLUSTER_NAME"
    )
    assert name in recovery["spec"]["containers"][0]["env"]


def test_the_reader_fetches_the_newest_backup_of_the_cron_job(tmp_path: Path) -> None:
    _, job = yaml.safe_load_all((MANIFESTS / "backup.yaml").read_text())
    writer = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    reader = yaml.safe_load((MANIFESTS / "backup-reader.yaml").read_text())["spec"]
    assert reader["volumes"] == writer["volumes"]
    assert reader["securityContext"]["runAsUser"] == writer["securityContext"]["runAsUser"]
    (container,) = reader["containers"]
    assert container["workingDir"] == container["volumeMounts"][0]["mountPath"]
    for name in ("20260102T000000Z.snap", "20260101T230000Z.snap", "20260102T010000Z.snap.part"):
        (tmp_path / name).write_text(name)
    page = (ROOT / "docs" / "operate/kubernetes.md").read_text()
    (command,) = re.findall(r"kubectl exec raftcoord-backup-reader -- (.*) > backup.snap", page)
    assert subprocess.check_output(shlex.split(command), cwd=tmp_path) == b"20260102T000000Z.snap"


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_no_request_fails_during_the_procedures(tmp_path: Path) -> None:
    """The TLS variant includes the base variant, which the rollouts run alone."""
    play(tmp_path, "tls", "1.34", "procedures")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_no_request_fails_during_a_rollout(tmp_path: Path) -> None:
    """Two plays run at a time, because they mostly wait for DNS caches and grace periods."""
    released_build(LATEST)  # for the upgrade; skips the test outside a clone
    versions = {
        "rollout_beside_an_unready_pod": "1.34",
        "upgrade": "1.33",
        "all_pods_deleted": "1.34",
        "rollout_until_dns_expires": "1.33",
    }
    with ThreadPoolExecutor(2) as pool:
        plays = [
            pool.submit(play, tmp_path / scene, "base", version, scene)
            for scene, version in versions.items()
        ]
    for one in plays:
        one.result()


@pytest.mark.slow
@pytest.mark.before_release
@pytest.mark.timeout(900)
def test_no_request_fails_during_a_plain_rollout(tmp_path: Path) -> None:
    """Other plays also restart all pods, each with a further difficulty."""
    play(tmp_path, "base", "1.33", "rollout")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_rollout_without_the_options_fails_a_request(tmp_path: Path) -> None:
    play(tmp_path, "base", "1.33", "unprotected_rollout")


def play(tmp_path: Path, variant: str, version: str, scene: str) -> None:
    """Run a method of `play.Play` with the controller of a Kubernetes version."""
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
        [*private, sys.executable, "-m", "tests.project.kubernetes.play", tmp_path, version, scene],
        input=rendered,
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        umask=0o022,
        check=True,
        timeout=800,
    )
