"""Tests for `swarm stack`: what a deploy changes and in which order, what it leaves alone, and how it reports errors."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.export import STACK_IMAGE_LABEL
from swarm.commands.stacks import images as stack_images
from swarm.commands.stacks import stack
from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
from swarm.commands.stacks.images import ResolveImagePolicy
from swarm.model.ids import FileNumber, NodeId, ServiceId
from swarm.model.objects import Network, Service, UpdateStatus, Volume, VolumePrimary
from swarm.model.reports.routes import OutcomeSample
from swarm.model.specs import LATEST_FILE_NUMBER, ContainerSpec, ServiceSpec
from swarm.model.states import FileKind, UpdateState
from swarm.model.volumes.replicas import FailoverPolicy, ReplicationPolicy, ReplicationState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    CreateService,
    GetService,
    ListNodes,
    ListServices,
    RemoveService,
    ServiceProgress,
    ServiceView,
    ServiceWriteResult,
    UpdateService,
)
from swarm.wire.messages.host_checks import LocatePaths
from swarm.wire.messages.images import LookUpImage
from swarm.wire.messages.losses import PreviewServiceRemoval
from swarm.wire.messages.networks import CreateNetwork, CreateNetworkResult, ListNetworks, NetworkView, RemoveNetworks
from swarm.wire.messages.routes import CountRequestOutcomes
from swarm.wire.messages.secrets import (
    CreateFile,
    FileConsumer,
    FileView,
    ListFiles,
    RemoveFiles,
    UpdateFile,
    UpdateFileResult,
)
from swarm.wire.messages.stacks import CheckPathCopy, DeployStack, ListPathRecords, ListReleases, RemoveStack
from swarm.wire.messages.users import WhoAmI
from swarm.wire.messages.volumes import ListVolumes, VolumeView

FILE = """
services:
  web: {image: nginx, secrets: [pw], ports: [{target: 80, mode: host}]}
  db: {image: postgres, secrets: [pw], networks: [back]}
networks: {back: }
secrets: {pw: {file: pw}}
configs: {motd: {content: hello}}
"""
WEB = "services: {web: {image: nginx}}\n"


@frozen
class Cluster(Context):
    """A fake leader from before releases that stores the objects it is sent. Every service converges immediately."""

    services: dict[str, Service] = field(factory=dict)
    networks: dict[str, Network] = field(factory=dict)
    files: dict[tuple[FileKind, str], FileView] = field(factory=dict)
    contents: dict[tuple[FileKind, str], bytes] = field(factory=dict)
    volumes: list[VolumeView] = field(factory=list)
    changes: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        match request:
            case DeployStack() | RemoveStack() | ListReleases() | PreviewServiceRemoval():
                raise SwarmError(ErrorCode.INVALID, "no message 'stacks.deploy' is known here (swarm 0.1.0)")
            case LocatePaths() | ListPathRecords() | CheckPathCopy():
                raise SwarmError(ErrorCode.INVALID, "no message 'stacks.locate_paths' is known here (swarm 0.1.0)")
            case WhoAmI():
                raise SwarmError(ErrorCode.DENIED, "people.whoami from the local socket is refused")
            case ListNodes():
                description = SimpleNamespace(hostname="m", version=1, engine_version="", is_held=False)
                return (SimpleNamespace(node=SimpleNamespace(description=description)),)
            case ListServices():
                return tuple([ServiceView(it, 1, 1) for it in self.services.values()])
            case ListVolumes():
                return tuple(self.volumes)
            case ListNetworks():
                return tuple([NetworkView(it, self._users(it.name)) for it in self.networks.values()])
            case ListFiles(kind):
                return tuple([self._seen(it) for it in self.files.values() if it.kind is kind])
            case LookUpImage():
                return ""
            case GetService(id):
                return SimpleNamespace(service=self.services[id])
        if not getattr(request, "plan_only", False):
            self.changes.append(request)
        return self._change(request)

    ask_or_raise = ask

    def _change(self, request: Any) -> Any:
        match request:
            case CreateNetwork(name):
                made = Network(name, 1, "10.64.0.0/16", request.labels, subnet_ipv6=request.subnet_ipv6)
                self.networks[name] = made
                return CreateNetworkResult(made)
            case CreateFile(kind, name):
                self.contents[kind, name] = request.data
                return self.files.setdefault((kind, name), FileView(kind, name, FileNumber(1), 1, request.labels))
            case UpdateFile(kind, name):
                return self._update(request, self.files[kind, name])
            case CreateService(plan_only=True) | UpdateService(plan_only=True):
                return ServiceWriteResult(Service(ServiceId(""), request.spec))
            case CreateService(spec):
                return self._write(Service(ServiceId(f"id-{spec.name}"), spec), spec)
            case UpdateService(id):
                return self._write(self.services[id], request.spec)
            case RemoveService(id):
                return self.services.pop(id)
            case RemoveFiles(kind, names):
                assert not any(self._seen(self.files[kind, name]).users for name in names)
                return [self.files.pop((kind, name)) for name in names]
            case RemoveNetworks(names):
                assert not any(self._users(name) for name in names)
                return [self.networks.pop(name) for name in names]
            case CountRequestOutcomes():
                return OutcomeSample()
        raise AssertionError(request)

    def _update(self, request: UpdateFile, old: FileView) -> UpdateFileResult:
        key = (old.kind, old.name)
        is_new = request.data != self.contents[key]
        new = evolve(old, number=FileNumber(old.number + is_new))
        users = [self.services[f"id-{user.service}"] for user in self._seen(old).users if user.number != new.number]
        users = [service for service in users if service.spec.name not in request.leave]
        if not request.plan_only:
            assert request.data is not None
            self.files[key], self.contents[key] = new, request.data
            for service in users:
                uses = [evolve(use, number=LATEST_FILE_NUMBER) for use in service.spec.task.files]
                self._write(service, evolve(service.spec, task=evolve(service.spec.task, files=tuple(uses))))
        return UpdateFileResult(new, is_new, tuple(users))

    def _write(self, service: Service, spec: ServiceSpec) -> ServiceWriteResult:
        uses = [
            evolve(use, number=self.files[use.kind, use.name].number) if use.number == LATEST_FILE_NUMBER else use
            for use in spec.task.files
        ]
        written = evolve(service, spec=evolve(spec, task=evolve(spec.task, files=tuple(uses))))
        self.services[service.id] = written
        return ServiceWriteResult(written)

    def _users(self, network: str) -> tuple[str, ...]:
        specs = [it.spec for it in self.services.values()]
        return tuple([it.name for it in specs if network in [use.name for use in it.task.networks]])

    def _seen(self, file: FileView) -> FileView:
        specs = [it.spec for it in self.services.values()]
        users = [FileConsumer(it.name, use.number) for it in specs for use in it.task.files if use.name == file.name]
        return evolve(file, users=tuple(users))

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        yield ServiceProgress(request.id, "replicated", 1, 1, converged=True, removed=request.id not in self.services)
        # Only a wait for a removal reads on. Unlike a real leader, this one gives a recreated service its old ID.
        yield ServiceProgress(request.id, "", 0, 0, converged=True, removed=True)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    """Return an empty cluster, and change to a directory that contains a password file."""
    monkeypatch.chdir(tmp_path)
    Path("pw").write_text("one")
    return Cluster("", "json")


def deploy(cluster: Cluster, text: str, capsys: pytest.CaptureFixture[str], **options: bool) -> list[str]:
    """Deploy `text` and return the steps that the command reports."""
    Path("compose.yaml").write_text(text)
    capsys.readouterr()
    deploy_stack(cluster, "s", (), DeployOptions(resolve=ResolveImagePolicy.NEVER, **options), WaitOptions(quiet=True))
    return [" ".join(step.values()).strip() for step in json.loads(capsys.readouterr().out)]


def deploy_expecting_rejection(cluster: Cluster, text: str, capsys: pytest.CaptureFixture[str]) -> str:
    """Assert that deploying `text` fails without changing anything, and return the error output."""
    before = list(cluster.changes)
    with pytest.raises(SystemExit) as end:
        deploy(cluster, text, capsys)
    assert end.value.code == 1 and cluster.changes == before
    return capsys.readouterr().err


def test_networks_secrets_and_configs_are_created_once_before_services(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    made = [
        "create network s_default", "create network s_back", "create secret s_pw", "create config s_motd",
        "create service s_web", "create service s_db",
    ]  # fmt: skip
    assert deploy(cluster, FILE, capsys, plan=True) == made
    assert not cluster.changes
    assert deploy(cluster, FILE, capsys) == made
    assert len(cluster.changes) == len(made)
    assert deploy(cluster, FILE, capsys) == []
    assert len(cluster.changes) == len(made)


def test_endless_env_file_and_secret_file_are_rejected(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    text = WEB.replace("nginx", "nginx, env_file: /dev/zero") + "secrets: {pw: {file: /dev/zero}}"
    with pytest.raises(SystemExit):
        deploy(cluster, text, capsys)
    assert capsys.readouterr().err.count("/dev/zero cannot be read: the input has more than") == 2


def test_redeploy_updates_only_changed_services(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, FILE, capsys)
    assert deploy(cluster, FILE.replace("postgres", "postgres:17"), capsys) == [
        "update service s_db image postgres to postgres:17"
    ]
    assert isinstance(cluster.changes[-1], UpdateService)


def test_changed_secret_and_spec_roll_each_service_only_once(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)
    outside = ServiceSpec("outside", cluster.services["id-s_web"].spec.task)
    cluster.ask(CreateService(outside))
    cluster.changes.clear()
    Path("pw").write_text("two")
    assert deploy(cluster, FILE.replace("postgres", "postgres:17"), capsys) == [
        "update secret s_pw also for outside",
        "update service s_web content of secret s_pw",
        "update service s_db image postgres to postgres:17, content of secret s_pw",
    ]
    assert [type(change) for change in cluster.changes] == [UpdateFile, UpdateService, UpdateService]
    assert {use.number for it in cluster.services.values() for use in it.spec.task.files} == {2}
    assert deploy(cluster, FILE.replace("postgres", "postgres:17"), capsys) == []


def test_redeploy_keeps_manual_settings_that_have_no_compose_key(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, WEB, capsys)
    spec = cluster.services["id-s_web"].spec
    by_hand = evolve(spec, replace_after_s=5.0, task=evolve(spec.task, force_update=3))
    cluster.services["id-s_web"] = evolve(cluster.services["id-s_web"], spec=by_hand)
    assert deploy(cluster, WEB, capsys) == []
    deploy(cluster, WEB.replace("nginx", "nginx:2"), capsys)
    now = cluster.services["id-s_web"].spec
    assert (now.replace_after_s, now.task.force_update) == (5.0, 3)


def test_stack_deployed_by_docker_cli_is_unchanged_on_redeploy(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """The Docker CLI adds the implicit `latest` tag, orders the aliases differently, and sets a label of its own."""
    file = "services: {web: {image: nginx, networks: {back: {aliases: [www]}}}}\nnetworks: {back: }"
    deploy(cluster, file, capsys)
    spec = cluster.services["id-s_web"].spec
    (use,) = spec.task.networks
    assert use.aliases == ("web", "www") and isinstance(spec.task.runtime, ContainerSpec)
    runtime = evolve(spec.task.runtime, image="nginx:latest")
    other = evolve(spec, task=evolve(spec.task, runtime=runtime, networks=(evolve(use, aliases=("www", "web")),)))
    other = evolve(other, labels={**spec.labels, STACK_IMAGE_LABEL: "nginx"})
    cluster.services["id-s_web"] = evolve(cluster.services["id-s_web"], spec=other)
    assert deploy(cluster, file, capsys) == []
    assert deploy(cluster, file.replace("www", "w3"), capsys) == ["update service s_web network s_back"]
    deploy(cluster, file.replace("nginx", "httpd"), capsys)
    assert STACK_IMAGE_LABEL not in cluster.services["id-s_web"].spec.labels


def test_redeploy_resumes_a_paused_update(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    halted = evolve(cluster.services["id-s_web"], update_status=UpdateStatus(UpdateState.PAUSED))
    cluster.services["id-s_web"] = halted
    assert deploy(cluster, WEB, capsys) == ["update service s_web continue its update"]


def test_image_tag_is_resolved_once_and_only_as_the_resolve_mode_requires(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asked: list[str] = []
    digest = "sha256:" + "1" * 64

    def resolved(_: object, spec: ServiceSpec, *__: object, **___: bool) -> ServiceSpec:
        runtime = spec.task.runtime
        assert isinstance(runtime, ContainerSpec)
        asked.append(runtime.image)
        image = f"{runtime.image}:latest@{digest}"
        return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, image=image)))

    monkeypatch.setattr(stack_images, "resolve_image", resolved)
    Path("compose.yaml").write_text("services: {a: {image: app}, b: {image: app}}")
    expected = {ResolveImagePolicy.ALWAYS: 1, ResolveImagePolicy.CHANGED: 0, ResolveImagePolicy.NEVER: 0}
    for resolve, count in expected.items():
        asked.clear()
        deploy_stack(cluster, "s", (), DeployOptions(resolve=resolve), WaitOptions(quiet=True))
        assert asked == ["app"] * count
    images = [it.spec.task.runtime.image for it in cluster.services.values()]  # type: ignore[union-attr]  # containers
    assert images == [f"app:latest@{digest}"] * 2
    assert [type(change) for change in cluster.changes].count(UpdateService) == 0
    digest = "sha256:" + "2" * 64
    capsys.readouterr()
    deploy_stack(cluster, "s", (), DeployOptions(), WaitOptions(quiet=True))
    assert [step["verb"] for step in json.loads(capsys.readouterr().out)] == ["update", "update"]


def test_unbuilt_image_error_suggests_the_build_command(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(stack_images, "resolve_image", lambda _, spec, *__, **___: spec)
    Path("compose.yaml").write_text("services: {web: {build: .}}")
    with pytest.raises(SystemExit):
        deploy_stack(cluster, "shop", (), DeployOptions(), WaitOptions(quiet=True))
    said = capsys.readouterr().err
    assert "found no build of image shop-web" in said
    assert "add --build, or run `docker compose -p shop build`" in said
    assert cluster.changes == []


def test_changed_update_and_rollback_config_are_reported_as_rules(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, WEB, capsys)
    text = WEB.replace("nginx", "nginx, deploy: {update_config: {delay: 1s}, rollback_config: {delay: 1s}}")
    assert deploy(cluster, text, capsys) == ["update service s_web update rules, rollback rules"]


def test_services_missing_from_the_file_are_removed_only_with_prune(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)
    Path("compose.yaml").write_text(WEB)
    deploy_stack(cluster, "s", (), DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions(quiet=True))
    assert "s_db is no longer in the file; --prune removes it" in capsys.readouterr().err
    assert "id-s_db" in cluster.services
    assert deploy(cluster, WEB, capsys, prune=True) == ["remove service s_db no longer in the file"]
    assert list(cluster.services) == ["id-s_web"]


def test_service_in_inactive_profile_is_not_pruned(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    text = "services: {web: {image: nginx}, admin: {image: adminer, profiles: [debug]}}\n"
    monkeypatch.setenv("COMPOSE_PROFILES", "debug")
    assert "create service s_admin" in deploy(cluster, text, capsys)
    monkeypatch.delenv("COMPOSE_PROFILES")
    assert deploy(cluster, text, capsys, prune=True) == []
    deploy_stack(cluster, "s", (), DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions(quiet=True))
    assert "no longer in the file" not in capsys.readouterr().err
    assert "id-s_admin" in cluster.services


def test_missing_external_object_error_suggests_the_create_command(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    text = """
services: {web: {image: nginx, networks: [front], secrets: [key]}}
networks: {front: {external: true}}
secrets: {key: {external: true, name: tls}}
"""
    said = deploy_expecting_rejection(cluster, text, capsys)
    assert "compose.yaml:3: networks.front: network front does not exist: run `swarm network create front`\n" in said
    assert "compose.yaml:4: secrets.key: secret tls does not exist: run `swarm secret create tls FILE`\n" in said
    cluster.ask(CreateNetwork("front"))
    cluster.ask(CreateFile(FileKind.SECRET, "tls", b"x"))
    assert deploy(cluster, text, capsys) == ["create service s_web"]


def test_objects_owned_by_others_are_not_adopted(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.ask(CreateNetwork("s_default"))
    cluster.ask(CreateFile(FileKind.SECRET, "s_pw", b"theirs"))
    said = deploy_expecting_rejection(cluster, FILE, capsys)
    assert "there is a network s_default that does not belong to this stack: set `external: true`" in said
    assert "there is a secret s_pw that does not belong to this stack" in said


def test_changes_to_immutable_settings_are_rejected(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    networks = "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/16}]}}}"
    said = deploy_expecting_rejection(
        cluster, f"services: {{web: {{image: nginx, deploy: {{mode: global}}}}}}\n{networks}", capsys
    )
    assert (
        "network s_default has subnet 10.64.0.0/16 and cannot change to 10.9.0.0/16: give the network another name"
        in said
    )
    assert "the mode of service s_web cannot change: run `swarm svc rm s_web`, then deploy again" in said
    said = deploy_expecting_rejection(
        cluster, "services: {web: {image: nginx}}\nnetworks: {default: {internal: true}}", capsys
    )
    assert "network s_default already exists with a different MTU, internal or encrypted" in said
    said = deploy_expecting_rejection(
        cluster, "services: {web: {image: nginx}}\nnetworks: {default: {enable_ipv6: true}}", capsys
    )
    assert (
        "network s_default already exists and has no IPv6 addresses; this setting cannot be changed: use another name"
        in said
    )


def test_ipv6_network_is_created_once_and_its_subnet_is_immutable(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    subnets = "ipam: {config: [{subnet: 'fd00:1::/64'}]}"
    file = f"services: {{web: {{image: nginx}}}}\nnetworks: {{default: {{enable_ipv6: true, {subnets}}}}}"
    deploy(cluster, file, capsys)
    deploy(cluster, file, capsys)
    (view,) = cluster.ask(ListNetworks())
    assert view.network.subnet_ipv6 == "fd00:1::/64"
    said = deploy_expecting_rejection(cluster, file.replace("fd00:1", "fd00:2"), capsys)
    assert (
        "network s_default has subnet fd00:1::/64 and cannot change to fd00:2::/64: give the network another name"
        in said
    )


def test_case_only_service_rename_is_rejected_before_any_write(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, WEB, capsys)
    said = deploy_expecting_rejection(cluster, WEB.replace("web", "Web") + "configs: {motd: {content: hello}}", capsys)
    assert (
        "service s_web cannot be renamed to s_Web: keep the old name, or run `swarm svc rm s_web`, then deploy again"
        in said
    )
    cluster.ask(CreateService(ServiceSpec("S_db", cluster.services["id-s_web"].spec.task)))
    cluster.services["id-S_db"] = evolve(
        cluster.services["id-S_db"], spec=evolve(cluster.services["id-S_db"].spec, labels={})
    )
    assert "there is a service s_db that does not belong to this stack" in deploy_expecting_rejection(
        cluster, FILE, capsys
    )


def test_network_label_change_is_ignored_with_a_warning(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    Path("compose.yaml").write_text(f"{WEB}\nnetworks: {{default: {{labels: {{a: b}}}}}}")
    deploy_stack(cluster, "s", (), DeployOptions(resolve=ResolveImagePolicy.NEVER), WaitOptions(quiet=True))
    captured = capsys.readouterr()
    assert json.loads(captured.out) == [] and "network s_default keeps its original labels" in captured.err


def test_stack_rm_removes_services_first_and_then_all_other_objects(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)
    stack.list_stacks(cluster)
    assert json.loads(capsys.readouterr().out) == [
        {"name": "s", "services": 2, "networks": 2, "secrets": 1, "configs": 1}
    ]
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s", "none"], WaitOptions(quiet=True))
    assert "there is no stack 'none'" in capsys.readouterr().err and len(cluster.services) == 2
    stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    assert json.loads(capsys.readouterr().out) == ["s"]
    assert not (cluster.services or cluster.networks or cluster.files)


ORDERED = """
services:
  web: {image: nginx, depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}}
  migrate: {image: app, depends_on: [db]}
  db: {image: postgres}
"""


def test_services_are_removed_in_reverse_start_order(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    services = [step for step in deploy(cluster, ORDERED, capsys) if " service " in step]
    assert services == ["create service s_db", "create service s_migrate", "create service s_web"]
    cluster.changes.clear()
    stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    removed = [change.who for change in cluster.changes if isinstance(change, RemoveService)]
    assert removed == ["id-s_web", "id-s_migrate", "id-s_db"]


@pytest.mark.parametrize("has_network", [False, True])
def test_detached_stack_rm_keeps_the_order_and_says_why_it_waits(has_network, cluster, monkeypatch, capsys):
    deploy(cluster, ORDERED, capsys)
    if not has_network:
        cluster.networks.clear()
    left_at_each_wait = []
    monkeypatch.setattr(stack, "wait_for_service", lambda *_, **__: left_at_each_wait.append(len(cluster.services)))
    stack.remove(cluster, ["s"], WaitOptions(detach=True))
    assert left_at_each_wait == ([2, 1, 0] if has_network else [2, 1])
    assert "waiting despite --detach" in capsys.readouterr().err
    assert not (cluster.services or cluster.networks)


def test_interrupted_stack_rm_still_removes_the_remaining_services(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, ORDERED, capsys)

    def interrupted(*_: object, **__: object) -> None:
        assert len(cluster.services) == 2, "the others wait for the first one"
        raise SystemExit(3)

    monkeypatch.setattr(stack, "wait_for_service", interrupted)
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    assert not cluster.services


def test_existing_service_is_recreated_as_job_when_awaited_for_completion(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """Earlier versions ignored the condition and kept restarting the service."""
    before = ORDERED.replace(
        "migrate: {condition: service_completed_successfully}", "migrate: {condition: service_started}"
    )
    deploy(cluster, before, capsys)
    assert deploy(cluster, ORDERED, capsys) == [
        "remove service s_migrate it becomes a job",
        "create service s_migrate",
        "update service s_web start order",
    ]
    assert deploy(cluster, ORDERED, capsys) == []


def test_interrupted_stack_rm_reports_what_is_left(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)

    def interrupted(*_: object, **__: object) -> None:
        raise SystemExit(3)

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(stack, "wait_for_service", interrupted)
        stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    assert (
        "run `swarm stack rm s` again to remove the remaining networks, secrets and configs" in capsys.readouterr().err
    )
    assert cluster.networks and cluster.files
    stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    assert not (cluster.networks or cluster.files)


def test_stack_used_by_outside_services_is_not_removed(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, FILE, capsys)
    cluster.ask(CreateService(ServiceSpec("outside", cluster.services["id-s_web"].spec.task)))
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s"], WaitOptions(quiet=True))
    assert "used by services outside the stack: outside" in capsys.readouterr().err and len(cluster.services) == 3


def test_error_is_preceded_by_the_unset_variable_warning(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    Path("compose.yaml").write_text("services: {web: {image: 'app:${SHOP_TAG}'}}")
    with pytest.raises(SystemExit) as end:
        deploy_stack(cluster, "s", (), DeployOptions(), WaitOptions(quiet=True))
    said = capsys.readouterr().err
    assert end.value.code == 2 and "no tag follows the colon" in said
    assert said.startswith(
        "warning: variable SHOP_TAG is not set; defaulting to an empty string (for a literal dollar sign, write $$)\n"
    )


def test_older_cluster_keeps_relative_bind_mounts_and_gets_no_archives(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    text = "services: {web: {image: nginx, volumes: [./site:/site]}}\n"
    Path("site").mkdir()
    Path("site/index.html").write_text("page")
    assert deploy(cluster, text, capsys) == ["create network s_default", "create service s_web"]
    assert "cannot ship ./site: " in deploy_expecting_rejection(cluster, text + "x-paths: {./site: files}", capsys)
    assert "cannot be copied" in deploy_expecting_rejection(cluster, text + "x-paths: {./site: volume}", capsys)


def test_stack_config_prints_the_resolved_file(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TAG", "1.10")
    Path("compose.yaml").write_text("services: {web: {image: nginx:$TAG, command: echo $$TAG}}")
    stack.print_config(Context(""), ())
    assert capsys.readouterr().out == "services:\n  web:\n    image: nginx:1.10\n    command: echo $$TAG\n"
    web = "services: {web: {image: nginx, volumes: [./data:/data, cache:/c]}}"
    file = f"{web}\nvolumes: {{cache: {{}}}}\nsecrets: {{pw: {{file: pw.txt}}}}"
    Path("app").mkdir()
    Path("app/compose.yaml").write_text(file)
    Path("app/pw.txt").write_text("x")
    stack.print_config(Context(""), ("app/compose.yaml",))
    printed, here = capsys.readouterr().out, Path.cwd() / "app"
    assert f"- {here}/data:/data\n    - cache:/c\n" in printed
    assert f"file: {here}/pw.txt\n" in printed, "it may be read from elsewhere"
    Path("compose.yaml").write_text("services: {web: {imag: nginx}}")
    with pytest.raises(SystemExit) as end:
        stack.print_config(Context(""), ())
    assert end.value.code == 2 and "did you mean image?" in capsys.readouterr().err
    Path("compose.yaml").unlink()
    with pytest.raises(SystemExit) as end:
        stack.print_config(Context(""), ())
    assert end.value.code == 2 and "specify a Compose file with -f FILE" in capsys.readouterr().err


DATABASE = "{services: {db: {image: x, x-at-most-one: true, volumes: ['data:/d']}}, volumes: {data: }}"


def make_volume(name: str, *services: str) -> VolumeView:
    return VolumeView(Volume(name, (VolumePrimary(NodeId("1"), "w1"),)), ("w1",), services)


@pytest.mark.parametrize("plan", [False, True])
@pytest.mark.parametrize(
    ("volumes", "warns"),
    [
        ([make_volume("old_data")], True),
        ([make_volume("old_data"), VolumeView(Volume("s_data"))], True),
        ([make_volume("old_data", "old_db")], False),
        ([make_volume("old_data"), make_volume("s_data")], False),
        ([make_volume("old_metadata"), VolumeView(Volume("new_data"))], False),
    ],
)
def test_a_renamed_stack_warns_that_its_volume_starts_empty(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], volumes: list[VolumeView], warns: bool, plan: bool
) -> None:
    cluster.volumes.extend(volumes)
    Path("compose.yaml").write_text(DATABASE)
    deploy_stack(cluster, "s", (), DeployOptions(resolve=ResolveImagePolicy.NEVER, plan=plan), WaitOptions(quiet=True))
    err = capsys.readouterr().err
    assert ("starts empty" in err) == ("set `name: old_data` on volume data" in err) == warns


def test_export_includes_the_replication_rule(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, DATABASE.replace("image: x", "image: x, deploy: {endpoint_mode: dnsrr}"), capsys)
    cluster.volumes.append(
        VolumeView(Volume("s_data", copies=ReplicationState(ReplicationPolicy(2, 60, FailoverPolicy.COPY, 7200))))
    )
    stack.export(cluster, "s")
    exported = capsys.readouterr().out
    cluster.volumes.clear()
    assert "update volume s_data 2 copies, every 60 s, on loss copy, max age 7200 s" in deploy(
        cluster, exported, capsys, plan=True
    )
