"""Tests `swarm ca` on real daemons: root rotation does not disturb running tasks, even while a node is offline."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.ca import certificates as pki
from swarm.ports.clock import wall_seconds
from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from tests.ca.external_ca import handle_sign_request, serve_https

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def two() -> Iterator[LocalCluster]:
    with local_cluster() as found:
        found.start("m1")
        found.start("w1")
        yield found


def fingerprint(cluster: LocalCluster) -> str:
    return cluster.run("ca", "show", "-q", node="m1").strip()


def test_root_rotation_completes_when_the_offline_node_returns(two: LocalCluster) -> None:
    two.run(
        "svc",
        "create",
        "--name",
        "keep",
        "--replicas",
        "2",
        "--replace-after",
        "1h",
        "--timeout",
        "120s",
        "--",
        "sleep",
        "900",
        node="m1",
    )
    tasks = {task["task"]["id"] for task in two.json("task", "ls", node="m1")}
    before, token = fingerprint(two), two.run("token", "worker", "-q", node="m1").strip()
    two.run("stop", node="w1")
    waiting = two.attempt("ca", "rotate", "--timeout", "1s", node="m1")
    assert waiting.returncode == 3
    assert "w1" in waiting.stderr
    assert fingerprint(two) == before, "the absent node still needs it"
    two.start("w1")
    wait_until(lambda: fingerprint(two) != before, "the old root is forgotten")
    assert {task["task"]["id"] for task in two.json("task", "ls", node="m1")} == tasks
    assert two.json("ca", "show", node="m1")["rotation"] is None
    refused = two.attempt(
        "join", two.addresses["m1"], "--state-dir", str(two.directory / "w2"), "--detach", env={"SWARM_TOKEN": token}
    )
    assert refused.returncode == 1
    assert "swarm token worker" in refused.stderr
    two.start("w2")


def test_custom_root_is_loaded_from_files(two: LocalCluster) -> None:
    wrong = two.attempt("ca", "rotate", "--cert", str(two.directory / "missing.pem"), node="m1")
    assert wrong.returncode == 2 and "--key" in wrong.stderr
    key, root = two.directory / "root.key", two.directory / "root.pem"

    key.write_bytes(pki.generate_key(b"7" * pki.KEY_RANDOM_BYTES))
    root.write_bytes(pki.create_root_certificate(key.read_bytes(), bytes(pki.SERIAL_RANDOM_BYTES), wall_seconds()))
    two.run("ca", "rotate", "--cert", str(root), "--key", str(key), "--timeout", "120s", node="m1")
    assert root.read_text().strip() in two.run("ca", "show", node="m1")
    again = two.attempt("ca", "rotate", "--cert", str(root), "--key", str(key), node="m1")
    assert again.returncode == 0
    assert "this certificate is already the cluster's root CA; its key is on the managers" in again.stderr


def test_root_can_be_rotated_to_an_external_ca_and_back(two: LocalCluster) -> None:
    key, now = pki.generate_key(b"8" * pki.KEY_RANDOM_BYTES), wall_seconds()
    root, file = pki.create_root_certificate(key, bytes(pki.SERIAL_RANDOM_BYTES), now), two.directory / "outside.pem"
    file.write_bytes(root)
    before = fingerprint(two)
    with serve_https(two.directory, root, key, now, lambda body: b'{"success": false, "errors": []}') as url:
        refused = two.attempt("ca", "rotate", "--cert", str(file), "--external-ca", url, node="m1")
        assert (refused.returncode, fingerprint(two)) == (4, before)
        assert "the CA refused" in refused.stderr
    with serve_https(
        two.directory, root, key, now, lambda body: handle_sign_request(body, root, key, wall_seconds())
    ) as url:
        external = f"protocol=cfssl,url={url},cacert={file}"
        two.run("ca", "rotate", "--cert", str(file), "--external-ca", external, "--timeout", "120s", node="m1")
        assert url in two.run("ca", "show", node="m1")
        two.start("w3")
        two.run("ca", "rotate", "--timeout", "120s", node="m1")
    assert "on the managers" in two.run("ca", "show", node="m1")


def test_cluster_can_be_bootstrapped_with_an_external_ca(tmp_path: Path) -> None:
    key, now = pki.generate_key(b"9" * pki.KEY_RANDOM_BYTES), wall_seconds()
    root, file = pki.create_root_certificate(key, bytes(pki.SERIAL_RANDOM_BYTES), now), tmp_path / "outside.pem"
    file.write_bytes(root)
    with (
        local_cluster() as cluster,
        serve_https(tmp_path, root, key, now, lambda body: handle_sign_request(body, root, key, wall_seconds())) as url,
    ):
        options = ("--external-ca", f"protocol=cfssl,url={url},cacert={file}")
        cluster.start("m1", "manager", *options)
        assert url in cluster.run("ca", "show", node="m1") and root.decode().strip() in cluster.run(
            "ca", "show", node="m1"
        )
        cluster.start("w1")
        cluster.run("stop", node="m1")
        state_dir = ("--state-dir", str(cluster.directory / "m1"), "--detach")
        other = cluster.attempt("up", *state_dir, "--cert", str(file), "--external-ca", url + "/other")
        assert other.returncode == 1 and "swarm ca rotate" in other.stderr
        cluster.run("up", *state_dir, *options)
        alone = cluster.attempt("up", "--state-dir", str(tmp_path / "new"), "--external-ca", url)
        assert alone.returncode == 2 and "--external-ca requires --cert" in alone.stderr
