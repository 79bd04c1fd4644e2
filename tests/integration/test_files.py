"""Tests secrets and configs with real daemons: creation and rotation through different nodes, and retention while in use."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalCluster]:
    """Start two managers, so that commands sent to one are executed by the other."""
    with local_cluster() as found:
        found.start("m")
        found.start("n", "manager")
        yield found


def test_secret_is_rotated_and_rolled_back(shared: LocalCluster, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("one")
    assert (
        shared.run("secret", "create", "db-password", str(password), "--label", "tier=db", node="n") == "db-password\n"
    )
    again = shared.attempt("secret", "create", "db-password", str(password), node="m")
    assert (again.returncode, "swarm secret update db-password" in again.stderr) == (1, True)
    quick = ("--update-monitor", "0s", "--rollback-monitor", "0s", "--timeout", "120s", "--", "sleep", "600")
    shared.run("svc", "create", "--name", "web", "--secret", "db-password:pw", *quick, node="m")
    password.write_text("two")
    done = shared.attempt("secret", "update", "db-password", str(password), "--timeout", "120s", node="n")
    assert (done.returncode, "web: 1 of 1 running and stable" in done.stderr) == (0, True), done.stderr
    assert "secret db-password 1 to 2" in shared.run("svc", "history", "web", node="m")
    assert "db-password (version 2) at" in shared.run("svc", "inspect", "web", node="m")
    shared.run("svc", "rollback", "web", "--timeout", "120s", node="m")
    assert "web (version 1)" in shared.run("secret", "ls", node="m")
    refused = shared.attempt("secret", "rm", "db-password", node="m")
    assert (refused.returncode, "swarm svc update web --secret-rm db-password" in refused.stderr) == (1, True)
    shared.run("svc", "update", "web", "--secret-rm", "db-password", "--timeout", "120s", node="m")
    shared.run("secret", "rm", "db-password", node="m")
    assert shared.json("secret", "ls", node="m") == []
    gone = shared.attempt("svc", "rollback", "web", "--to", "1", node="m")
    assert (gone.returncode, "revision 1 of service web needs secret db-password" in gone.stderr) == (1, True)
    shared.run("svc", "rm", "web", "--timeout", "120s", node="m")


def test_megabyte_config_round_trips_through_a_follower(shared: LocalCluster, tmp_path: Path) -> None:
    large = tmp_path / "large"
    large.write_text("a line\n" * 140_000)
    for node in ("n", "m"):
        shared.run("config", "create", f"large-{node}", str(large), node=node)
        assert shared.run("config", "cat", f"large-{node}", node=node) == large.read_text()
    shared.run("config", "rm", "large-m", "large-n", node="n")
