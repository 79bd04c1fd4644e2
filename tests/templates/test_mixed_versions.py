"""Tests that templates outside the basic language never reach a node or manager before protocol version 12."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.dispatcher.permissions import check_template_support
from swarm.model.changes import Create, Update
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import FileNumber, NodeId
from swarm.model.objects import ClusterFile
from swarm.model.specs import ContainerSpec, FileReference, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.stacks import StackDeclaration, StackFile
from swarm.model.states import FileKind, NodeState, Role
from swarm.model.versions import compute_message_version
from swarm.plan.requests.lookup import find_node, find_service
from swarm.plan.requests.secrets import create_file
from swarm.plan.scheduler.filters import Filter, find_static_failure
from swarm.plan.scheduler.requirements import build_placement_demand, compute_requirements_key
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.dispatcher import FileContent, GetFile
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.stacks import DeployStack
from tests.plan.members import get_manager_status
from tests.plan.requests.test_secrets import FilesWorld
from tests.plan.requests.world import NOW, check_spec

CONFIG = FileKind.CONFIG
USE = FileReference(CONFIG, "conf")
OLD_VERSION = Feature.GO_TEMPLATES - 1

BASIC = (
    '{{if eq .Task.Slot "1"}}{{index .Service.Labels "tier"}}{{else if not ""}}{{.Node.ID | join "-" "a"}}{{end}}',
    '{{- .Task.Slot -}} {{/* it\'s "fine" */}} {{ /* note */ }} {{"\\d\\n"}}',
)
NEW_SYNTAX = (
    "{{with .Task}}{{.Slot}}{{end}}",
    "{{.Task.Slot | urlquery}}",
    "{{-\t.Task.Slot}}",
    '{{.Task.Slot}}{{/* " */}}',
    '{{.Task.Slot}}{{"\\u00e9"}}',
    "\u00a0{{- .Task.Slot}}",
    "{{if .Task.ID}}" + '{{else if ""}}' * 16 + "{{end}}",
)
NEW_EVALUATION = (
    '{{index .Service.Labels "zone"}}',
    '{{if ""}}{{.Service.Labels.zone}}{{end}}',
    "{{or .Task.ID .Service.Labels.zone}}",
    "{{.Service.Labels}}",
    '{{eq (not .Task.ID) (not "")}}',
)


def make_spec(text: str = "") -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ProcessSpec(("a",), env=(f"A={text}",))), labels={"tier": "front"})


def make_request(text: str) -> CreateFile:
    return CreateFile(CONFIG, "conf", text.encode(), {}, "golang")


class MixedWorld(FilesWorld):
    def add_node(self, name: str, version: int, role: Role = Role.WORKER) -> NodeId:
        id = self.node(name)
        node = find_node(self.store, name)
        description = evolve(node.description, version=version, hostname=name, executors=("process",))
        status = evolve(node.status, state=NodeState.READY)
        self.apply(
            (Update(evolve(node, role=role, manager=get_manager_status(role), description=description, status=status)),)
        )
        return id

    def add_service(self, text: str, place: str) -> ServiceSpec:
        """Create a service that has the template in a `variable` or in a `file`."""
        if place == "variable":
            check_spec(self.store, make_spec(text))
            self.service(make_spec(text))
        else:
            self.apply(create_file(self.store, make_request(text), NOW))
            self.using(make_spec(), USE)
        return self.spec("web")


@pytest.mark.parametrize("place", ["variable", "file"])
@pytest.mark.parametrize("text", [*BASIC, *NEW_SYNTAX, *NEW_EVALUATION])
def test_only_basic_templates_are_scheduled_on_older_nodes(text: str, place: str) -> None:
    world = MixedWorld()
    world.add_node("old", OLD_VERSION)
    world.add_node("new", Feature.GO_TEMPLATES)
    spec, store = world.add_service(text, place), world.store
    need = build_placement_demand(spec, store.networks, store.images, store.files).need
    assert find_static_failure(need, find_node(store, "new")) is None
    assert find_static_failure(need, find_node(store, "old")) is (None if text in BASIC else Filter.VERSION)
    shares_requirements = compute_requirements_key(spec, store.networks, None, store.files) == compute_requirements_key(
        spec, store.networks
    )
    assert shares_requirements is (text in BASIC)


@pytest.mark.parametrize("place", ["variable", "file"])
@pytest.mark.parametrize("text", [BASIC[0], NEW_SYNTAX[0], NEW_EVALUATION[0]])
def test_only_basic_templates_are_accepted_while_a_manager_is_older(text: str, place: str) -> None:
    world = MixedWorld()
    world.add_node("m2", OLD_VERSION, Role.MANAGER)
    if text in BASIC:
        world.add_service(text, place)
    else:
        with pytest.raises(SwarmError, match="manager m2 runs an older version"):
            world.add_service(text, place)


def test_templates_are_not_parsed_for_placement_once_all_nodes_are_upgraded() -> None:
    world = MixedWorld()
    world.add_node("w1", OLD_VERSION)
    spec = world.add_service(NEW_SYNTAX[0], "file")
    assert world.store.files.get_template_version(spec) == Feature.GO_TEMPLATES
    node = find_node(world.store, "w1")
    world.apply((Update(evolve(node, description=evolve(node.description, version=Feature.GO_TEMPLATES))),))
    assert world.store.files.get_template_version(spec) < Feature.GO_TEMPLATES


def test_file_update_is_checked_against_its_services_while_a_manager_is_older() -> None:
    world = MixedWorld()
    world.add_node("m2", OLD_VERSION, Role.MANAGER)
    world.add_service(BASIC[0], "file")
    world.update(b'{{index .Service.Labels "tier"}}', "conf", kind=CONFIG)
    with pytest.raises(SwarmError, match="manager m2 runs an older version"):
        world.update(b'{{if env "TLS"}}{{secret "key"}}{{end}}', "conf", kind=CONFIG)


def test_service_with_a_stored_template_stays_changeable_while_a_manager_is_older() -> None:
    world = MixedWorld()
    world.apply((Create(ClusterFile(CONFIG, "conf", FileNumber(1), NEW_SYNTAX[0].encode(), template="golang")),))
    world.using(make_spec(), USE)
    world.add_node("m2", OLD_VERSION, Role.MANAGER)
    check_spec(world.store, evolve(world.spec("web"), labels={}))


def test_arguments_of_a_container_need_no_newer_node_unless_they_are_misread() -> None:
    def compute_version(argument: str) -> int:
        spec = ServiceSpec("web", TaskSpec(ContainerSpec("a", args=(argument,), env=("F={{range .Items}}{{end}}",))))
        return FilesWorld().store.files.compute_template_version(spec)

    assert compute_version(NEW_SYNTAX[0]) < Feature.GO_TEMPLATES == compute_version('{{"\\u00e9"}}')


def test_dispatcher_withholds_a_new_template_from_an_older_node() -> None:
    world = MixedWorld()
    world.add_service(BASIC[0], "file")

    def send(version: int, content: FileContent) -> None:
        node = world.add_node(f"w{len(list(world.store.nodes()))}", version)
        task = world.task(find_service(world.store, "web").id, 1, node_id=node)
        check_template_support(world.store, GetFile("session", task, CONFIG, "conf", FileNumber(1)), content)

    new = FileContent(NEW_SYNTAX[0].encode(), "golang")
    send(Feature.GO_TEMPLATES, new)
    send(OLD_VERSION, evolve(new, template=""))
    send(OLD_VERSION, FileContent(BASIC[0].encode(), "golang"))
    with pytest.raises(SwarmError, match="upgrade the node"):
        send(OLD_VERSION, new)


@pytest.mark.parametrize("text", [*BASIC, *NEW_SYNTAX])
def test_older_leader_rejects_requests_with_new_templates(text: str) -> None:
    file = StackFile(CONFIG, "conf", text.encode(), {}, "golang")
    requests = (
        make_request(text),
        CreateService(make_spec(text)),
        DeployStack(StackDeclaration("shop", files=(file,))),
        DeployStack(StackDeclaration("shop", services=(make_spec(text),))),
    )
    assert {compute_message_version(it) >= Feature.GO_TEMPLATES for it in requests} == {text not in BASIC}
