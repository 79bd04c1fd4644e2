"""Tests the interpretation of the engine's JSON responses about images, containers and their volumes."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.executors.base import (
    ExecutorError,
    TemporaryError,
    Workload,
)
from swarm.executors.docker.engine_events import parse_event
from swarm.executors.docker.image_pulls import find_pull_error, parse_auth
from swarm.executors.docker.inspection import (
    EXITED_STATES,
    describe_failed_probe,
    describe_start_failure,
    get_container_root_ids,
    is_running,
)
from swarm.executors.docker.task_volumes import find_predecessor, may_have_volumes
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    ContainerSpec,
    ServiceSpec,
    TaskSpec,
)

IDS = TaskId("t1"), ServiceId("s1"), RevisionNumber(4), Slot(2), NodeId("n1")


def test_last_error_is_extracted_from_pull_progress() -> None:
    assert find_pull_error([{"status": "Pulling"}, {"status": "Done"}]) == ""
    assert find_pull_error([{"status": "x"}, {"error": "no such manifest", "errorDetail": {}}]) == "no such manifest"


def test_registry_auth_is_decoded_or_rejected() -> None:
    assert parse_auth("") is None
    assert parse_auth("eyJ1c2VybmFtZSI6ICJhIn0=") == {"username": "a"}
    for bad in ("%%%", "bm8=", "WzFd"):
        with pytest.raises(ExecutorError, match="credentials"):
            parse_auth(bad)


@pytest.mark.parametrize("line", [b"", b"[]", b'{"Type": "conta', b"\xff\xfe"])
def test_malformed_event_raises_temporary_error(line: bytes) -> None:
    with pytest.raises(TemporaryError, match="sent an invalid event"):
        parse_event(line)


def test_health_output_comes_from_probe_that_made_container_unhealthy() -> None:
    """Regression test: the engine probed again while the container was stopping, so the task's error became "read init-p"."""
    said = [{"ExitCode": 1, "Output": "not ready\n"}] * 3
    cut_off = {"ExitCode": -1, "Output": "OCI runtime exec failed: read init-p: connection reset by peer"}
    for log, streak in ((said, 3), ([*said, cut_off], 4), ([said[0], *[cut_off] * 4], 9)):
        found = {"Config": {}, "State": {"Health": {"FailingStreak": streak, "Log": log}}}
        assert describe_failed_probe(found) == "exit code 1, not ready"
    assert describe_failed_probe({"Config": {}, "State": {}}) == "no output"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            "driver failed programming external connectivity on endpoint web.1.x (2b4115e1): Error starting userland proxy: "
            "listen tcp4 0.0.0.0:8088: bind: address already in use",
            "port 8088 is in use on m2 by another program; run `ss -tulnp sport = :8088` on that node to identify the program",
        ),
        ("Bind for 0.0.0.0:8088 failed: port is already allocated", "port 8088 is in use on m2 by another container"),
        (
            "failed to set up container networking: driver failed programming external connectivity on endpoint a (ab): "
            "failed to bind host port for 0.0.0.0:8088:172.17.0.2:80/tcp: address already in use",
            "port 8088 is in use on m2 by another program; run `ss -tulnp sport = :8088` on that node to identify the program",
        ),
        (
            "listen tcp4 0.0.0.0:80880: bind: address already in use",
            "a published port is in use on m2 by another program",
        ),
        (
            "driver failed programming external connectivity on endpoint a (ab): no such device",
            "cannot start the container: no such device",
        ),
    ],
)
def test_start_errors_are_normalized_to_stable_messages(text: str, shown: str) -> None:
    assert describe_start_failure(text, [80, 8088], "m2") == shown


def test_port_conflict_names_container_holding_port() -> None:
    listed: list[dict[str, Any]] = [
        {"Names": ["/old"], "Ports": None},
        {
            "Names": ["/shop-web-1"],
            "Ports": [{"PrivatePort": 8088, "Type": "tcp"}, {"PrivatePort": 80, "PublicPort": 8088}],
        },
    ]
    text = "Bind for 0.0.0.0:8088 failed: port is already allocated"
    assert describe_start_failure(text, [8088], "m2", listed) == "port 8088 is in use on m2 by container shop-web-1"


def test_first_uid_and_gid_are_derived_from_userns_remap_root() -> None:
    root = "/var/lib/docker/100000.200000"
    assert get_container_root_ids({"DockerRootDir": root, "SecurityOptions": ["name=seccomp", "name=userns"]}) == (
        100000,
        200000,
    )
    assert get_container_root_ids({"DockerRootDir": root, "SecurityOptions": None}) == (0, 0)
    assert get_container_root_ids({"DockerRootDir": "/var/lib/docker", "SecurityOptions": ["name=userns"]}) == (0, 0)


def test_container_inherits_volumes_from_latest_eligible_predecessor() -> None:
    workload = Workload(*IDS, "here", ServiceSpec("web", TaskSpec(ContainerSpec("x"))))

    def listed(
        id: str, created: int, *, name: str = "web.2.", node: str = "n1", state: str = "running"
    ) -> dict[str, Any]:
        labels = {"swarm.task.id": id, "swarm.task.name": f"{name}{id}", "swarm.node.id": node}
        return {"Id": id, "Created": created, "State": state, "Labels": labels}

    old, new = listed("old", 1, state="exited"), listed("new", 2)
    assert find_predecessor([], workload) is None
    assert find_predecessor([new, old, listed("t1", 9), listed("other", 9, name="web.20.")], workload) == new
    assert find_predecessor([old, listed("live", 9, node="n2")], workload) == old, (
        "two databases would write to one volume"
    )
    lost = listed("lost", 9, node="n2", state="exited")
    assert find_predecessor([old, lost], workload) == lost


def test_only_a_container_with_volumes_is_inspected_for_them() -> None:
    assert may_have_volumes({"Mounts": [{"Type": "bind"}, {"Type": "volume", "Name": "x"}]})
    assert not may_have_volumes({"Mounts": [{"Type": "bind"}]})
    assert not may_have_volumes({"Mounts": []})
    assert may_have_volumes({}), "not every engine lists mounts"


@pytest.mark.parametrize(
    ("status", "runs", "has_ended"),
    [
        ("created", False, False),
        ("running", True, False),
        ("paused", True, False),
        ("restarting", True, False),
        ("removing", False, False),
        ("exited", False, True),
        ("dead", False, True),
        ("stopped", False, True),  # Podman, after a kill
        ("stopping", True, False),  # Podman
    ],
)
def test_container_states_map_to_running_or_ended(status: str, runs: bool, has_ended: bool) -> None:
    assert (is_running({"State": {"Status": status}}), status in EXITED_STATES) == (runs, has_ended)
