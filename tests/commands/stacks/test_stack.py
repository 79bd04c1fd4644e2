"""`swarm stack`: what a deploy changes, in which order, what it leaves, and what it says when it cannot be."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands.common.context import Context
from swarm.commands.common.progress import Wait
from swarm.commands.compose.export import STACK_IMAGE
from swarm.commands.stacks import stack
from swarm.commands.stacks.stack import DeployOptions, Resolve
from swarm.model.ids import FileNumber, NodeId, ServiceId
from swarm.model.objects import Home, Network, Service, UpdateStatus, Volume
from swarm.model.specs import NEWEST, ContainerSpec, ServiceSpec
from swarm.model.states import FileKind, UpdateState
from swarm.model.volumes.replicas import Copies, CopyRule, OnLoss
from swarm.wire.messages.control import (
    CreateService,
    GetService,
    ListServices,
    RemoveService,
    ServiceProgress,
    ServiceView,
    ServiceWritten,
    UpdateService,
)
from swarm.wire.messages.networks import CreateNetwork, ListNetworks, NetworkCreated, NetworkView, RemoveNetworks
from swarm.wire.messages.secrets import CreateFile, FileUser, FileView, FileWritten, ListFiles, RemoveFiles, UpdateFile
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
    """Keeps what it is told to, as a leader does; everything converges at once."""

    services: dict[str, Service] = field(factory=dict)
    networks: dict[str, Network] = field(factory=dict)
    files: dict[tuple[FileKind, str], FileView] = field(factory=dict)
    contents: dict[tuple[FileKind, str], bytes] = field(factory=dict)
    volumes: list[VolumeView] = field(factory=list)
    changes: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        match request:
            case ListServices():
                return tuple([ServiceView(it, 1, 1) for it in self.services.values()])
            case ListVolumes():
                return tuple(self.volumes)
            case ListNetworks():
                return tuple([NetworkView(it, self._users(it.name)) for it in self.networks.values()])
            case ListFiles(kind):
                return tuple([self._seen(it) for it in self.files.values() if it.kind is kind])
            case GetService(id):
                return SimpleNamespace(service=self.services[id])
        if not getattr(request, "plan_only", False):
            self.changes.append(request)
        return self._change(request)

    ask_quietly = ask

    def _change(self, request: Any) -> Any:
        match request:
            case CreateNetwork(name):
                made = Network(name, 1, "10.64.0.0/16", request.labels, subnet_ipv6=request.subnet_ipv6)
                self.networks[name] = made
                return NetworkCreated(made)
            case CreateFile(kind, name):
                self.contents[kind, name] = request.data
                return self.files.setdefault((kind, name), FileView(kind, name, FileNumber(1), 1, request.labels))
            case UpdateFile(kind, name):
                return self._update(request, self.files[kind, name])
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
        raise AssertionError(request)

    def _update(self, request: UpdateFile, old: FileView) -> FileWritten:
        key = (old.kind, old.name)
        is_new = request.data != self.contents[key]
        new = evolve(old, number=FileNumber(old.number + is_new))
        users = [self.services[f"id-{user.service}"] for user in self._seen(old).users if user.number != new.number]
        users = [service for service in users if service.spec.name not in request.leave]
        if not request.plan_only:
            assert request.data is not None
            self.files[key], self.contents[key] = new, request.data
            for service in users:
                uses = [evolve(use, number=NEWEST) for use in service.spec.task.files]
                self._write(service, evolve(service.spec, task=evolve(service.spec.task, files=tuple(uses))))
        return FileWritten(new, is_new, tuple(users))

    def _write(self, service: Service, spec: ServiceSpec) -> ServiceWritten:
        uses = [
            evolve(use, number=self.files[use.kind, use.name].number) if use.number == NEWEST else use
            for use in spec.task.files
        ]
        written = evolve(service, spec=evolve(spec, task=evolve(spec.task, files=tuple(uses))))
        self.services[service.id] = written
        return ServiceWritten(written)

    def _users(self, network: str) -> tuple[str, ...]:
        specs = [it.spec for it in self.services.values()]
        return tuple([it.name for it in specs if network in [use.name for use in it.task.networks]])

    def _seen(self, file: FileView) -> FileView:
        specs = [it.spec for it in self.services.values()]
        users = [FileUser(it.name, use.number) for it in specs for use in it.task.files if use.name == file.name]
        return evolve(file, users=tuple(users))

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Iterator[Any]:
        yield ServiceProgress(request.id, "replicated", 1, 1, converged=True, removed=request.id not in self.services)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    """An empty one, asked from a directory with a password."""
    monkeypatch.chdir(tmp_path)
    Path("pw").write_text("one")
    return Cluster("", "json")


def deploy(cluster: Cluster, text: str, capsys: pytest.CaptureFixture[str], **options: bool) -> list[str]:
    """What it says that it does."""
    Path("compose.yaml").write_text(text)
    capsys.readouterr()
    stack.deploy(cluster, "s", (), DeployOptions(resolve=Resolve.NEVER, **options), Wait(quiet=True))
    return [" ".join(step.values()).strip() for step in json.loads(capsys.readouterr().out)]


def refused(cluster: Cluster, text: str, capsys: pytest.CaptureFixture[str]) -> str:
    """Why nothing was changed."""
    before = list(cluster.changes)
    with pytest.raises(SystemExit) as end:
        deploy(cluster, text, capsys)
    assert end.value.code == 1 and cluster.changes == before
    return capsys.readouterr().err


def test_what_services_need_is_made_before_them_and_once(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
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


def test_a_file_without_end_is_not_read_to_it(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    text = WEB.replace("nginx", "nginx, env_file: /dev/zero") + "secrets: {pw: {file: /dev/zero}}"
    with pytest.raises(SystemExit):
        deploy(cluster, text, capsys)
    assert capsys.readouterr().err.count("/dev/zero cannot be read: it has more than") == 2


def test_only_what_is_new_is_changed(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, FILE, capsys)
    assert deploy(cluster, FILE.replace("postgres", "postgres:17"), capsys) == [
        "update service s_db image postgres to postgres:17"
    ]
    assert isinstance(cluster.changes[-1], UpdateService)


def test_new_content_of_a_secret_rolls_each_service_once_with_its_other_changes(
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


def test_what_was_set_by_hand_and_has_no_key_stays(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    spec = cluster.services["id-s_web"].spec
    by_hand = evolve(spec, replace_after_s=5.0, task=evolve(spec.task, force_update=3))
    cluster.services["id-s_web"] = evolve(cluster.services["id-s_web"], spec=by_hand)
    assert deploy(cluster, WEB, capsys) == []
    deploy(cluster, WEB.replace("nginx", "nginx:2"), capsys)
    now = cluster.services["id-s_web"].spec
    assert (now.replace_after_s, now.task.force_update) == (5.0, 3)


def test_a_stack_that_dockers_client_has_deployed_is_unchanged(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """It writes the tag that a reference without one means, the aliases in another order, and a label of its own."""
    file = "services: {web: {image: nginx, networks: {back: {aliases: [www]}}}}\nnetworks: {back: }"
    deploy(cluster, file, capsys)
    spec = cluster.services["id-s_web"].spec
    (use,) = spec.task.networks
    assert use.aliases == ("web", "www") and isinstance(spec.task.runtime, ContainerSpec)
    runtime = evolve(spec.task.runtime, image="nginx:latest")
    other = evolve(spec, task=evolve(spec.task, runtime=runtime, networks=(evolve(use, aliases=("www", "web")),)))
    other = evolve(other, labels={**spec.labels, STACK_IMAGE: "nginx"})
    cluster.services["id-s_web"] = evolve(cluster.services["id-s_web"], spec=other)
    assert deploy(cluster, file, capsys) == []
    assert deploy(cluster, file.replace("www", "w3"), capsys) == ["update service s_web network s_back"]
    deploy(cluster, file.replace("nginx", "httpd"), capsys)
    assert STACK_IMAGE not in cluster.services["id-s_web"].spec.labels


def test_an_update_that_was_halted_goes_on(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    halted = evolve(cluster.services["id-s_web"], update_status=UpdateStatus(UpdateState.PAUSED))
    cluster.services["id-s_web"] = halted
    assert deploy(cluster, WEB, capsys) == ["update service s_web continue its update"]


def test_a_tag_is_looked_up_once_and_only_when_it_is_to_be(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asked: list[str] = []
    digest = "sha256:" + "1" * 64

    def resolved(_: object, spec: ServiceSpec, *__: object, plan: bool) -> ServiceSpec:
        runtime = spec.task.runtime
        assert isinstance(runtime, ContainerSpec)
        asked.append(runtime.image)
        image = f"{runtime.image}:latest@{digest}"
        return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, image=image)))

    monkeypatch.setattr(stack, "resolved", resolved)
    Path("compose.yaml").write_text("services: {a: {image: app}, b: {image: app}}")
    expected = {Resolve.ALWAYS: 1, Resolve.CHANGED: 0, Resolve.NEVER: 0}
    for resolve, count in expected.items():
        asked.clear()
        stack.deploy(cluster, "s", (), DeployOptions(resolve=resolve), Wait(quiet=True))
        assert asked == ["app"] * count
    images = [it.spec.task.runtime.image for it in cluster.services.values()]  # type: ignore[union-attr]  # containers
    assert images == [f"app:latest@{digest}"] * 2
    assert [type(change) for change in cluster.changes].count(UpdateService) == 0
    digest = "sha256:" + "2" * 64
    capsys.readouterr()
    stack.deploy(cluster, "s", (), DeployOptions(), Wait(quiet=True))
    assert [step["verb"] for step in json.loads(capsys.readouterr().out)] == ["update", "update"]


def test_an_image_that_nobody_has_built_is_told_with_the_command_that_builds_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(stack, "resolved", lambda _, spec, *__, plan: spec)
    Path("compose.yaml").write_text("services: {web: {build: .}}")
    with pytest.raises(SystemExit):
        stack.deploy(cluster, "shop", (), DeployOptions(), Wait(quiet=True))
    said = capsys.readouterr().err
    assert "image shop-web is not on this machine, and no registry has it" in said
    assert "`docker compose -p shop build`, or add --build" in said
    assert cluster.changes == []


def test_other_rules_for_updates_are_told_as_rules(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    text = WEB.replace("nginx", "nginx, deploy: {update_config: {delay: 1s}, rollback_config: {delay: 1s}}")
    assert deploy(cluster, text, capsys) == ["update service s_web update rules, rollback rules"]


def test_services_that_left_the_file_are_removed_only_when_asked(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)
    Path("compose.yaml").write_text(WEB)
    stack.deploy(cluster, "s", (), DeployOptions(resolve=Resolve.NEVER), Wait(quiet=True))
    assert "s_db is no longer in the file; --prune removes it" in capsys.readouterr().err
    assert "id-s_db" in cluster.services
    assert deploy(cluster, WEB, capsys, prune=True) == ["remove service s_db no longer in the file"]
    assert list(cluster.services) == ["id-s_web"]


def test_a_service_whose_profile_is_not_asked_for_is_in_the_file_all_the_same(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    text = "services: {web: {image: nginx}, admin: {image: adminer, profiles: [debug]}}\n"
    monkeypatch.setenv("COMPOSE_PROFILES", "debug")
    assert "create service s_admin" in deploy(cluster, text, capsys)
    monkeypatch.delenv("COMPOSE_PROFILES")
    assert deploy(cluster, text, capsys, prune=True) == []
    stack.deploy(cluster, "s", (), DeployOptions(resolve=Resolve.NEVER), Wait(quiet=True))
    assert "no longer in the file" not in capsys.readouterr().err
    assert "id-s_admin" in cluster.services


def test_what_others_have_to_make_is_named_with_its_command(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    text = """
services: {web: {image: nginx, networks: [front], secrets: [key]}}
networks: {front: {external: true}}
secrets: {key: {external: true, name: tls}}
"""
    said = refused(cluster, text, capsys)
    assert "compose.yaml:3: networks.front: network front does not exist: swarm network create front\n" in said
    assert "compose.yaml:4: secrets.key: secret tls does not exist: swarm secret create tls FILE\n" in said
    cluster.ask(CreateNetwork("front"))
    cluster.ask(CreateFile(FileKind.SECRET, "tls", b"x"))
    assert deploy(cluster, text, capsys) == ["create service s_web"]


def test_what_is_of_others_is_not_taken(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.ask(CreateNetwork("s_default"))
    cluster.ask(CreateFile(FileKind.SECRET, "s_pw", b"theirs"))
    said = refused(cluster, FILE, capsys)
    assert "there is a network s_default that does not belong to this stack: external: true uses it" in said
    assert "there is a secret s_pw that does not belong to this stack" in said


def test_what_can_be_chosen_only_once(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    networks = "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/16}]}}}"
    said = refused(cluster, f"services: {{web: {{image: nginx, deploy: {{mode: global}}}}}}\n{networks}", capsys)
    assert "network s_default has subnet 10.64.0.0/16 and cannot get 10.9.0.0/16: give it another name" in said
    assert "the mode of service s_web cannot change: swarm svc rm s_web, then deploy again" in said
    said = refused(cluster, "services: {web: {image: nginx}}\nnetworks: {default: {internal: true}}", capsys)
    assert "network s_default exists with another MTU, internal or encrypted" in said
    said = refused(cluster, "services: {web: {image: nginx}}\nnetworks: {default: {enable_ipv6: true}}", capsys)
    assert "network s_default exists and has no IPv6 addresses, which cannot change: use another name" in said


def test_a_network_with_ipv6_is_made_once(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    subnets = "ipam: {config: [{subnet: 'fd00:1::/64'}]}"
    file = f"services: {{web: {{image: nginx}}}}\nnetworks: {{default: {{enable_ipv6: true, {subnets}}}}}"
    deploy(cluster, file, capsys)
    deploy(cluster, file, capsys)
    (view,) = cluster.ask(ListNetworks())
    assert view.network.subnet_ipv6 == "fd00:1::/64"
    said = refused(cluster, file.replace("fd00:1", "fd00:2"), capsys)
    assert "network s_default has subnet fd00:1::/64 and cannot get fd00:2::/64: give it another name" in said


def test_a_service_whose_name_changes_only_in_case_is_told_of_before_anything_is_written(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, WEB, capsys)
    said = refused(cluster, WEB.replace("web", "Web") + "configs: {motd: {content: hello}}", capsys)
    assert "service s_web cannot become s_Web: write it as before, or swarm svc rm s_web, then deploy again" in said
    cluster.ask(CreateService(ServiceSpec("S_db", cluster.services["id-s_web"].spec.task)))
    cluster.services["id-S_db"] = evolve(
        cluster.services["id-S_db"], spec=evolve(cluster.services["id-S_db"].spec, labels={})
    )
    assert "there is a service s_db that does not belong to this stack" in refused(cluster, FILE, capsys)


def test_a_network_keeps_its_labels_and_says_so(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, WEB, capsys)
    Path("compose.yaml").write_text(f"{WEB}\nnetworks: {{default: {{labels: {{a: b}}}}}}")
    stack.deploy(cluster, "s", (), DeployOptions(resolve=Resolve.NEVER), Wait(quiet=True))
    captured = capsys.readouterr()
    assert json.loads(captured.out) == [] and "network s_default keeps the labels" in captured.err


def test_a_stack_is_removed_with_all_that_it_has_services_first(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)
    stack.list_stacks(cluster)
    assert json.loads(capsys.readouterr().out) == [
        {"name": "s", "services": 2, "networks": 2, "secrets": 1, "configs": 1}
    ]
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s", "none"], Wait(quiet=True))
    assert "there is no stack 'none'" in capsys.readouterr().err and len(cluster.services) == 2
    stack.remove(cluster, ["s"], Wait(quiet=True))
    assert json.loads(capsys.readouterr().out) == ["s"]
    assert not (cluster.services or cluster.networks or cluster.files)


ORDERED = """
services:
  web: {image: nginx, depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}}
  migrate: {image: app, depends_on: [db]}
  db: {image: postgres}
"""


def test_services_stop_in_the_opposite_order(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    services = [step for step in deploy(cluster, ORDERED, capsys) if " service " in step]
    assert services == ["create service s_db", "create service s_migrate", "create service s_web"]
    cluster.changes.clear()
    stack.remove(cluster, ["s"], Wait(quiet=True))
    removed = [change.who for change in cluster.changes if isinstance(change, RemoveService)]
    assert removed == ["id-s_web", "id-s_migrate", "id-s_db"]


def test_after_an_interruption_the_others_stop_all_the_same(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, ORDERED, capsys)

    def interrupted(*_: object, **__: object) -> None:
        assert len(cluster.services) == 2, "the others wait for the first one"
        raise SystemExit(3)

    monkeypatch.setattr(stack, "wait_for_service", interrupted)
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s"], Wait(quiet=True))
    assert not cluster.services


def test_a_service_that_was_no_job_becomes_one_when_others_wait_for_its_end(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """Earlier versions ignored the condition, and ran it again and again."""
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


def test_a_removal_that_is_not_waited_for_says_what_is_left(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    deploy(cluster, FILE, capsys)

    def interrupted(*_: object, **__: object) -> None:
        raise SystemExit(3)

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(stack, "wait_for_service", interrupted)
        stack.remove(cluster, ["s"], Wait(quiet=True))
    assert "swarm stack rm s then removes the networks, secrets and configs" in capsys.readouterr().err
    assert cluster.networks and cluster.files
    stack.remove(cluster, ["s"], Wait(quiet=True))
    assert not (cluster.networks or cluster.files)


def test_a_stack_that_others_use_stays_whole(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, FILE, capsys)
    cluster.ask(CreateService(ServiceSpec("outside", cluster.services["id-s_web"].spec.task)))
    with pytest.raises(SystemExit):
        stack.remove(cluster, ["s"], Wait(quiet=True))
    assert "services outside of it use: outside" in capsys.readouterr().err and len(cluster.services) == 3


def test_a_mistake_comes_with_the_variable_that_may_have_made_it(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("compose.yaml").write_text("services: {web: {image: 'app:${SHOP_TAG}'}}")
    with pytest.raises(SystemExit) as end:
        stack.deploy(cluster, "s", (), DeployOptions(), Wait(quiet=True))
    said = capsys.readouterr().err
    assert end.value.code == 2 and "no tag follows the colon" in said
    assert said.startswith("warning: variable SHOP_TAG is not set; it counts as empty (for a dollar sign, write $$)\n")


def test_a_file_is_printed_as_it_is_understood(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TAG", "1.10")
    Path("compose.yaml").write_text("services: {web: {image: nginx:$TAG, command: echo $$TAG}}")
    stack.config(Context(""), ())
    assert capsys.readouterr().out == "services:\n  web:\n    image: nginx:1.10\n    command: echo $$TAG\n"
    web = "services: {web: {image: nginx, volumes: [./data:/data, cache:/c]}}"
    file = f"{web}\nvolumes: {{cache: {{}}}}\nsecrets: {{pw: {{file: pw.txt}}}}"
    Path("app").mkdir()
    Path("app/compose.yaml").write_text(file)
    Path("app/pw.txt").write_text("x")
    stack.config(Context(""), ("app/compose.yaml",))
    printed, here = capsys.readouterr().out, Path.cwd() / "app"
    assert f"- {here}/data:/data\n    - cache:/c\n" in printed
    assert f"file: {here}/pw.txt\n" in printed, "it may be read from elsewhere"
    Path("compose.yaml").write_text("services: {web: {imag: nginx}}")
    with pytest.raises(SystemExit) as end:
        stack.config(Context(""), ())
    assert end.value.code == 2 and "did you mean image?" in capsys.readouterr().err
    Path("compose.yaml").unlink()
    with pytest.raises(SystemExit) as end:
        stack.config(Context(""), ())
    assert end.value.code == 2 and "name a Compose file with -f FILE" in capsys.readouterr().err


DATABASE = "{services: {db: {image: x, x-at-most-one: true, volumes: ['data:/d']}}, volumes: {data: }}"


def make_volume(name: str, *services: str) -> VolumeView:
    return VolumeView(Volume(name, (Home(NodeId("1"), "w1"),)), ("w1",), services)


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
    stack.deploy(cluster, "s", (), DeployOptions(resolve=Resolve.NEVER, plan=plan), Wait(quiet=True))
    err = capsys.readouterr().err
    assert ("starts empty" in err) == ("set `name: old_data` at volume data" in err) == warns


def test_export_includes_the_replication_rule(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    deploy(cluster, DATABASE.replace("image: x", "image: x, deploy: {endpoint_mode: dnsrr}"), capsys)
    cluster.volumes.append(VolumeView(Volume("s_data", copies=Copies(CopyRule(2, 60, OnLoss.COPY, 7200)))))
    stack.export(cluster, "s")
    exported = capsys.readouterr().out
    cluster.volumes.clear()
    assert "update volume s_data 2 copies, every 60 s, on loss copy, max age 7200 s" in deploy(
        cluster, exported, capsys, plan=True
    )
