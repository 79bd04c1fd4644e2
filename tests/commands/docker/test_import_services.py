"""Tests for `swarm import docker`: what it creates, what it skips, and what it reports."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.context import Context
from swarm.commands.docker import import_services
from swarm.commands.docker.source_swarm import SourceSwarm
from swarm.docker_api.swarm_import import DockerSwarmState
from swarm.model.ids import FileNumber, NodeId, ServiceId
from swarm.model.objects import Node, Service
from swarm.model.specs import ContainerSpec, NodeDescription, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    CreateService,
    ListNodes,
    ListServices,
    NodeView,
    RemoveService,
    ServiceWriteResult,
)
from swarm.wire.messages.networks import CreateNetwork, ListNetworks
from swarm.wire.messages.secrets import CreateFile, FileView, ListFiles
from tests.docker_api.test_swarm_import import SPEC, SWARM


@frozen
class Daemon(Context):
    """A fake daemon that has the secrets in `secrets` and no other objects."""

    secrets: tuple[str, ...] = ()
    made: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, RemoveService):
            self.made.append(RemoveService)
            return make_service()
        if isinstance(request, ListFiles) and request.kind is FileKind.SECRET:
            return tuple([FileView(request.kind, name, FileNumber(1), 1) for name in self.secrets])
        if isinstance(request, ListNodes):
            return (NodeView(Node(NodeId("1"), description=NodeDescription(hostname="n")), 0),)
        assert isinstance(request, ListFiles | ListNetworks | ListServices)
        return ()

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if isinstance(request, CreateService) and request.plan_only:
            return ServiceWriteResult(make_service())
        self.made.append(type(request))
        if isinstance(request, CreateNetwork):
            assert request.is_attachable and not request.subnet
            raise SwarmError(ErrorCode.EXISTS, "it is there by now")
        return ServiceWriteResult(make_service()) if isinstance(request, CreateService) else None


def make_service() -> Service:
    return Service(ServiceId("s"), spec=ServiceSpec("web", TaskSpec(ContainerSpec("nginx:1"))))


@pytest.fixture(autouse=True)
def docker_swarm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SourceSwarm, "read", lambda self: SWARM)


def read_output_rows(capsys: pytest.CaptureFixture[str]) -> list[list[str]]:
    return [line.split()[:3] for line in capsys.readouterr().out.splitlines()[1:]]


def test_service_is_not_imported_until_its_secrets_exist(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    with pytest.raises(SystemExit, match="1"):
        import_services.import_docker(daemon, ("web",), None, plan_only=False)
    assert daemon.made == [CreateNetwork, CreateFile]
    assert read_output_rows(capsys) == [
        ["network", "back", "refused"],
        ["config", "cf", "created"],
        ["secret", "pw", "missing"],
        ["service", "web", "missing"],
    ]


@pytest.mark.parametrize(
    ("labels", "options"),
    [
        (None, ""),
        ({"com.docker.stack.namespace": "wiki", "note": "a b"}, " --label com.docker.stack.namespace=wiki"),
        ({"com.docker.stack.namespace": "a;b"}, " --label 'com.docker.stack.namespace=a;b'"),
    ],
)
def test_hint_keeps_a_secret_in_its_stack(monkeypatch, capsys, labels, options) -> None:
    """Otherwise the next deploy refuses the secret, because it belongs to no stack."""
    source = evolve(SWARM, secrets=[{"ID": "w6nq0", "Spec": {"Name": "pw", "Labels": labels}}])
    monkeypatch.setattr(SourceSwarm, "read", lambda self: source)
    with pytest.raises(SystemExit, match="1"):
        import_services.import_docker(Daemon(""), ("web",), None, plan_only=False)
    assert f"`swarm secret create pw FILE{options}`" in capsys.readouterr().out


def test_a_plan_creates_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("", secrets=("pw",))
    import_services.import_docker(daemon, (), None, plan_only=True)
    assert not daemon.made
    assert [line[1] for line in read_output_rows(capsys)] == ["back", "cf", "web"]


def test_import_does_not_read_from_the_nodes_own_docker_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    """DOCKER_HOST may point the Docker CLI at this node, but the command must not import from the cluster it imports into."""
    asked: list[str] = []

    def read(self: SourceSwarm) -> DockerSwarmState:
        asked.append(self.host)
        return SWARM

    monkeypatch.setattr(SourceSwarm, "read", read)
    for address in ("unix:///s/docker.sock", "tcp://old:2375"):
        monkeypatch.setenv("DOCKER_HOST", address)
        import_services.import_docker(Daemon("/s/swarm.sock", secrets=("pw",)), (), None, plan_only=True)
    assert asked == ["unix:///var/run/docker.sock", "tcp://old:2375"]


def test_importing_an_unknown_service_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        import_services.import_docker(Daemon("", secrets=("pw",)), ("gone",), None, plan_only=False)
    assert "there is no service gone in the source Docker Swarm" in capsys.readouterr().err
    daemon = Daemon("", secrets=("pw",))
    with pytest.raises(SystemExit):
        import_services.import_docker(daemon, ("web",), None, plan_only=False)
    assert daemon.made == [CreateNetwork, CreateFile, CreateService]


# --- services that are running in Docker Swarm ---------------------------------------------------------------------
def stub_running_service(
    daemon: Daemon, monkeypatch: pytest.MonkeyPatch, *, fails: bool = False, data: bool = True
) -> None:
    """Make the fake Docker Swarm run the service, and record its stops and starts in order with the command's requests."""
    spec = copy.deepcopy(SPEC)
    if not data:
        del spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    task = {"ServiceID": "9kpau", "NodeID": "n", "Status": {"State": "running"}}
    there = evolve(SWARM, services=[{"ID": "9kpau", "Spec": spec}], tasks=[task])

    def stop(self: SourceSwarm, id: str, grace_s: float) -> Callable[[], None]:
        daemon.made.append("stop there")
        return lambda: daemon.made.append("start there")

    def wait(context: Context, service: Service, wait: object, is_removal: bool = False) -> None:
        if fails and not is_removal:
            raise SystemExit(1)

    monkeypatch.setattr(SourceSwarm, "read", lambda self: there)
    monkeypatch.setattr(SourceSwarm, "stop", stop)
    monkeypatch.setattr(import_services, "wait_for_service", wait)


def test_service_writing_a_volume_in_docker_swarm_is_not_started(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon = Daemon("", secrets=("pw",))
    stub_running_service(daemon, monkeypatch)
    for plan_only in (True, False):
        with pytest.raises(SystemExit, match="1"):
            import_services.import_docker(daemon, ("web",), None, plan_only=plan_only)
        text = capsys.readouterr().out
        assert (
            "runs in Docker Swarm and writes to volume v: run `docker service scale web=0` to stop the service" in text
        )
    assert CreateService not in daemon.made


@pytest.mark.parametrize(
    ("data", "fails", "steps"),
    [
        (True, False, ["stop there", CreateService]),
        (True, True, ["stop there", CreateService, RemoveService, "start there"]),
        (False, False, [CreateService, "stop there"]),
        (False, True, [CreateService, RemoveService]),
    ],
)
def test_move_stops_creates_and_rolls_back_in_the_right_order(
    monkeypatch: pytest.MonkeyPatch, data: bool, fails: bool, steps: list[object]
) -> None:
    daemon = Daemon("", secrets=("pw",))
    stub_running_service(daemon, monkeypatch, fails=fails, data=data)
    with pytest.raises(SystemExit):  # the network is refused
        import_services.import_docker(daemon, ("web",), None, plan_only=False, move_services=True)
    assert daemon.made[2:] == steps, "after the network and the config"


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (False, "the service is running in both clusters: run `docker service scale web=0` to stop it"),
        (True, "the service is not running anywhere: run `docker service rollback web` to start it"),
    ],
)
def test_half_finished_move_reports_where_the_service_runs(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], data: bool, says: str
) -> None:
    daemon = Daemon("", secrets=("pw",))
    stub_running_service(daemon, monkeypatch, fails=data, data=data)

    def gone() -> None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "no answer")

    def stop(self: SourceSwarm, id: str, grace_s: float) -> Callable[[], None]:
        return gone if data else gone()  # type: ignore[func-returns-value]  # it only raises

    monkeypatch.setattr(SourceSwarm, "stop", stop)
    with pytest.raises(SystemExit, match="1"):
        import_services.import_docker(daemon, ("web",), None, plan_only=False, move_services=True)
    assert f"no answer; {says}" in capsys.readouterr().out


def test_move_plan_lists_volumes_and_ports(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("", secrets=("pw",))
    stub_running_service(daemon, monkeypatch)
    import_services.import_docker(daemon, ("web",), None, plan_only=True, move_services=True)
    text = capsys.readouterr().out
    assert (
        "the service is stopped in Docker Swarm first, since it writes to volume v; traffic to port 8080 will be routed to "
        "the imported service as soon as it is running" in text
    )
    assert not daemon.made
