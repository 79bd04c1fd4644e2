"""What the engine's JSON says of images, containers and their volumes."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.executors.base import (
    ExecutorError,
    TemporaryError,
    Workload,
)
from swarm.executors.docker.engine_events import parse_event
from swarm.executors.docker.image_pulls import last_error, parse_auth
from swarm.executors.docker.inspection import ENDED, decisive_health_output, first_ids, is_running, start_refusal
from swarm.executors.docker.task_volumes import may_have_volumes, predecessor
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    ContainerSpec,
    ServiceSpec,
    TaskSpec,
)

IDS = TaskId("t1"), ServiceId("s1"), RevisionNumber(4), Slot(2), NodeId("n1")


def test_pull_progress() -> None:
    assert last_error([{"status": "Pulling"}, {"status": "Done"}]) == ""
    assert last_error([{"status": "x"}, {"error": "no such manifest", "errorDetail": {}}]) == "no such manifest"


def test_credentials() -> None:
    assert parse_auth("") is None
    assert parse_auth("eyJ1c2VybmFtZSI6ICJhIn0=") == {"username": "a"}
    for bad in ("%%%", "bm8=", "WzFd"):
        with pytest.raises(ExecutorError, match="credentials"):
            parse_auth(bad)


@pytest.mark.parametrize("line", [b"", b"[]", b'{"Type": "conta', b"\xff\xfe"])
def test_what_is_no_event_is_a_temporary_failure(line: bytes) -> None:
    with pytest.raises(TemporaryError, match="among its events"):
        parse_event(line)


def test_the_probe_that_counts_is_the_one_that_made_it_unhealthy() -> None:
    """The engine probed once more while the container was being stopped, and its task had failed for "read init-p"."""
    said = [{"ExitCode": 1, "Output": "not ready\n"}] * 3
    cut_off = {"ExitCode": -1, "Output": "OCI runtime exec failed: read init-p: connection reset by peer"}
    for log, streak in ((said, 3), ([*said, cut_off], 4), ([said[0], *[cut_off] * 4], 9)):
        found = {"Config": {}, "State": {"Health": {"FailingStreak": streak, "Log": log}}}
        assert decisive_health_output(found) == "exit code 1, not ready"
    assert decisive_health_output({"Config": {}, "State": {}}) == "no output"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            "driver failed programming external connectivity on endpoint web.1.x (2b4115e1): Error starting userland proxy: "
            "listen tcp4 0.0.0.0:8088: bind: address already in use",
            "port 8088 is taken on m2 by another program, which `ss -tulnp sport = :8088` names there",
        ),
        ("Bind for 0.0.0.0:8088 failed: port is already allocated", "port 8088 is taken on m2 by another container"),
        (
            "failed to set up container networking: driver failed programming external connectivity on endpoint a (ab): "
            "failed to bind host port for 0.0.0.0:8088:172.17.0.2:80/tcp: address already in use",
            "port 8088 is taken on m2 by another program, which `ss -tulnp sport = :8088` names there",
        ),
        ("listen tcp4 0.0.0.0:80880: bind: address already in use", "a port is taken on m2 by another program"),
        (
            "driver failed programming external connectivity on endpoint a (ab): no such device",
            "the container cannot be started: no such device",
        ),
    ],
)
def test_the_same_refusal_reads_the_same_each_time(text: str, shown: str) -> None:
    assert start_refusal(text, [80, 8088], "m2") == shown


def test_the_container_that_has_the_port_is_named() -> None:
    listed: list[dict[str, Any]] = [
        {"Names": ["/old"], "Ports": None},
        {
            "Names": ["/shop-web-1"],
            "Ports": [{"PrivatePort": 8088, "Type": "tcp"}, {"PrivatePort": 80, "PublicPort": 8088}],
        },
    ]
    text = "Bind for 0.0.0.0:8088 failed: port is already allocated"
    assert start_refusal(text, [8088], "m2", listed) == "port 8088 is taken on m2 by container shop-web-1"


def test_where_an_engine_maps_users_their_numbers_begin() -> None:
    root = "/var/lib/docker/100000.200000"
    assert first_ids({"DockerRootDir": root, "SecurityOptions": ["name=seccomp", "name=userns"]}) == (100000, 200000)
    assert first_ids({"DockerRootDir": root, "SecurityOptions": None}) == (0, 0)
    assert first_ids({"DockerRootDir": "/var/lib/docker", "SecurityOptions": ["name=userns"]}) == (0, 0)


def test_whose_volumes_a_container_takes_over() -> None:
    workload = Workload(*IDS, "here", ServiceSpec("web", TaskSpec(ContainerSpec("x"))))

    def listed(
        id: str, created: int, *, name: str = "web.2.", node: str = "n1", state: str = "running"
    ) -> dict[str, Any]:
        labels = {"swarm.task.id": id, "swarm.task.name": f"{name}{id}", "swarm.node.id": node}
        return {"Id": id, "Created": created, "State": state, "Labels": labels}

    old, new = listed("old", 1, state="exited"), listed("new", 2)
    assert predecessor([], workload) is None
    assert predecessor([new, old, listed("t1", 9), listed("other", 9, name="web.20.")], workload) == new
    assert predecessor([old, listed("live", 9, node="n2")], workload) == old, "two databases would write to one volume"
    lost = listed("lost", 9, node="n2", state="exited")
    assert predecessor([old, lost], workload) == lost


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
def test_the_states_of_containers(status: str, runs: bool, has_ended: bool) -> None:
    assert (is_running({"State": {"Status": status}}), status in ENDED) == (runs, has_ended)
