"""`swarm import docker`: what is created, what is left, and what it says of the rest."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.context import Context
from swarm.commands.docker import import_services
from swarm.commands.docker.source_swarm import OldSwarm
from swarm.docker_api.swarm_import import DockerSwarm
from swarm.model.ids import FileNumber, NodeId, ServiceId
from swarm.model.objects import Node, Service
from swarm.model.specs import ContainerSpec, NodeDescription, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, ListNodes, ListServices, NodeView, RemoveService, ServiceWritten
from swarm.wire.messages.networks import CreateNetwork, ListNetworks
from swarm.wire.messages.secrets import CreateFile, FileView, ListFiles
from tests.docker_api.test_swarm_import import SPEC, SWARM


@frozen
class Daemon(Context):
    """Has these secrets, and nothing else."""

    secrets: tuple[str, ...] = ()
    made: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, RemoveService):
            self.made.append(RemoveService)
            return a_service()
        if isinstance(request, ListFiles) and request.kind is FileKind.SECRET:
            return tuple([FileView(request.kind, name, FileNumber(1), 1) for name in self.secrets])
        if isinstance(request, ListNodes):
            return (NodeView(Node(NodeId("1"), description=NodeDescription(hostname="n")), 0),)
        assert isinstance(request, ListFiles | ListNetworks | ListServices)
        return ()

    def ask_quietly(self, request: Any, timeout_s: float) -> Any:
        if isinstance(request, CreateService) and request.plan_only:
            return ServiceWritten(a_service())
        self.made.append(type(request))
        if isinstance(request, CreateNetwork):
            assert request.is_attachable and not request.subnet
            raise SwarmError(ErrorCode.EXISTS, "it is there by now")
        return ServiceWritten(a_service()) if isinstance(request, CreateService) else None


def a_service() -> Service:
    return Service(ServiceId("s"), spec=ServiceSpec("web", TaskSpec(ContainerSpec("nginx:1"))))


@pytest.fixture(autouse=True)
def docker_swarm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OldSwarm, "read", lambda self: SWARM)


def lines(capsys: pytest.CaptureFixture[str]) -> list[list[str]]:
    return [line.split()[:3] for line in capsys.readouterr().out.splitlines()[1:]]


def test_a_service_waits_for_its_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    with pytest.raises(SystemExit, match="1"):
        import_services.import_docker(daemon, ("web",), None, plan_only=False)
    assert daemon.made == [CreateNetwork, CreateFile]
    assert lines(capsys) == [
        ["network", "back", "refused"],
        ["config", "cf", "created"],
        ["secret", "pw", "missing"],
        ["service", "web", "missing"],
    ]


def test_a_plan_creates_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("", secrets=("pw",))
    import_services.import_docker(daemon, (), None, plan_only=True)
    assert not daemon.made
    assert [line[1] for line in lines(capsys)] == ["back", "cf", "web"]


def test_the_nodes_own_socket_is_not_the_docker_swarm(monkeypatch: pytest.MonkeyPatch) -> None:
    """Docker's client finds the node through DOCKER_HOST, and the command must not read what is here already."""
    asked: list[str] = []

    def read(self: OldSwarm) -> DockerSwarm:
        asked.append(self.host)
        return SWARM

    monkeypatch.setattr(OldSwarm, "read", read)
    for address in ("unix:///s/docker.sock", "tcp://old:2375"):
        monkeypatch.setenv("DOCKER_HOST", address)
        import_services.import_docker(Daemon("/s/swarm.sock", secrets=("pw",)), (), None, plan_only=True)
    assert asked == ["unix:///var/run/docker.sock", "tcp://old:2375"]


def test_a_service_that_is_not_there_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        import_services.import_docker(Daemon("", secrets=("pw",)), ("gone",), None, plan_only=False)
    assert "there is no service gone in that Docker Swarm" in capsys.readouterr().err
    daemon = Daemon("", secrets=("pw",))
    with pytest.raises(SystemExit):
        import_services.import_docker(daemon, ("web",), None, plan_only=False)
    assert daemon.made == [CreateNetwork, CreateFile, CreateService]


# --- services that run there ---------------------------------------------------------------------------------------
def running(daemon: Daemon, monkeypatch: pytest.MonkeyPatch, *, fails: bool = False, data: bool = True) -> None:
    """The Docker Swarm runs the service. Its stops and starts are noted between the requests of the command."""
    spec = copy.deepcopy(SPEC)
    if not data:
        del spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    task = {"ServiceID": "9kpau", "NodeID": "n", "Status": {"State": "running"}}
    there = evolve(SWARM, services=[{"ID": "9kpau", "Spec": spec}], tasks=[task])

    def stop(self: OldSwarm, id: str, grace_s: float) -> Callable[[], None]:
        daemon.made.append("stop there")
        return lambda: daemon.made.append("start there")

    def wait(context: Context, service: Service, wait: object, removal: bool = False) -> None:
        if fails and not removal:
            raise SystemExit(1)

    monkeypatch.setattr(OldSwarm, "read", lambda self: there)
    monkeypatch.setattr(OldSwarm, "stop", stop)
    monkeypatch.setattr(import_services, "wait_for_service", wait)


def test_a_service_that_writes_to_a_volume_there_is_not_started_here(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon = Daemon("", secrets=("pw",))
    running(daemon, monkeypatch)
    for plan_only in (True, False):
        with pytest.raises(SystemExit, match="1"):
            import_services.import_docker(daemon, ("web",), None, plan_only=plan_only)
        text = capsys.readouterr().out
        assert "it runs in Docker Swarm and writes to volume v: `docker service scale web=0` stops it there" in text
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
def test_a_move_has_the_right_order(
    monkeypatch: pytest.MonkeyPatch, data: bool, fails: bool, steps: list[object]
) -> None:
    daemon = Daemon("", secrets=("pw",))
    running(daemon, monkeypatch, fails=fails, data=data)
    with pytest.raises(SystemExit):  # the network is refused
        import_services.import_docker(daemon, ("web",), None, plan_only=False, is_move=True)
    assert daemon.made[2:] == steps, "after the network and the config"


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (False, "it runs here and there: `docker service scale web=0` stops it there"),
        (True, "it runs nowhere: `docker service rollback web` starts it there"),
    ],
)
def test_a_move_that_ends_half_way_says_where_the_service_runs(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], data: bool, says: str
) -> None:
    daemon = Daemon("", secrets=("pw",))
    running(daemon, monkeypatch, fails=data, data=data)

    def gone() -> None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "no answer")

    def stop(self: OldSwarm, id: str, grace_s: float) -> Callable[[], None]:
        return gone if data else gone()  # type: ignore[func-returns-value]  # it only raises

    monkeypatch.setattr(OldSwarm, "stop", stop)
    with pytest.raises(SystemExit, match="1"):
        import_services.import_docker(daemon, ("web",), None, plan_only=False, is_move=True)
    assert f"no answer; {says}" in capsys.readouterr().out


def test_a_plan_of_a_move_names_volumes_and_ports(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon = Daemon("", secrets=("pw",))
    running(daemon, monkeypatch)
    import_services.import_docker(daemon, ("web",), None, plan_only=True, is_move=True)
    text = capsys.readouterr().out
    assert "it stops there first, since it writes to volume v; port 8080 leads to it as soon as it runs" in text
    assert not daemon.made
