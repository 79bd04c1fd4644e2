"""Tests the blockers for existing data and busy ports, and what they tell a deployer."""

import pytest
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.changes import Create, Update
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.reports.host_checks import FindingKind, HostFinding
from swarm.model.specs import Confinement, Mount, Port
from swarm.model.states import MountType, PublishMode
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory, VolumeMarker
from swarm.plan.blockers.hosts import find_volume_choices, judge_findings, warn_about_engine_sockets
from swarm.plan.volumes.first_use import UnmarkedVolumes
from tests.plan.blockers.test_blockers import BIND, PORT, forecast, make_world, mounting, web

DATA = [VolumeDirectory("shop_data", VolumeMarker(DirectoryRole.UNMARKED))]


def find_choices(world, **reports):
    unmarked = UnmarkedVolumes(world.now)
    for node, directories in reports.items():
        unmarked.record_report(node, directories)
    (service,) = forecast(world, mounting(Mount("/data", "shop_data"))).services
    return list(find_volume_choices(world.store, service, unmarked, world.now, world.ids))


def test_data_on_two_nodes_needs_a_choice_until_the_volume_has_a_primary():
    world = make_world()
    (blocker,) = find_choices(world, a=DATA, b=DATA)
    assert (blocker.key, blocker.entry, blocker.stops_deploy) == ("volumes", "/data", False)
    assert "swarm volume update shop_data --home NODE" in blocker.text
    world.commit(Create(Volume("shop_data", homes=(VolumePrimary("a", "a"),))))
    assert find_choices(world, a=DATA, b=DATA) == []


@pytest.mark.parametrize("reports", [{"a": [], "b": []}, {"a": DATA, "b": []}, {"a": [], "b": DATA}, {"a": DATA}])
def test_data_that_at_most_one_node_has_reported_needs_no_choice(reports):
    assert find_choices(make_world(), **reports) == []


def test_busy_ingress_port_is_a_warning_while_another_node_serves_it_and_never_stops_the_deploy():
    world = make_world()
    for number, node in enumerate(list(world.store.nodes()), 1):
        world.commit(Update(evolve(node, number=number, description=evolve(node.description, plugins=(MESH_PLUGIN,)))))
    stack = forecast(world, web(ports=(Port(80, 8080, mode=PublishMode.INGRESS),)))
    busy = [HostFinding("shop_web", FindingKind.PORT, "8080/tcp")]
    (warning,) = judge_findings(stack.view, stack.services[0], {"a": busy})
    assert isinstance(warning, str) and "8080/tcp" in warning
    (blocker,) = judge_findings(stack.view, stack.services[0], {"a": busy, "b": busy})
    assert (blocker.key, blocker.entry, blocker.stops_deploy) == ("ports", "8080", False)


def test_writer_of_a_directory_matters_only_on_the_tasks_node():
    stack = forecast(make_world(), mounting(BIND), facts={})
    service, writer = stack.services[0], [HostFinding("shop_web", FindingKind.WRITER, BIND.source)]
    blocked = [id for id in "ab" if list(judge_findings(stack.view, service, {id: writer}))]
    assert blocked == [service.placed[0].node_id]


@pytest.mark.parametrize("confinement", [None, Confinement("shop")])
def test_deployer_is_not_told_which_container_holds_a_port(confinement):
    stack = forecast(make_world(), web(ports=PORT))
    (it,) = stack.services
    it = evolve(it, service=evolve(it.service, spec=evolve(it.service.spec, confinement=confinement)))
    busy = [HostFinding("shop_web", FindingKind.PORT, "8080/tcp", "payroll", "docker stop payroll")]
    (blocker,) = judge_findings(stack.view, it, {"a": busy, "b": busy})
    assert ("payroll" in blocker.text) == ("payroll" in blocker.remedy) == (confinement is None)


def test_docker_socket_needs_no_warning_with_a_single_engine():
    world, socket = make_world(), "/var/run/docker.sock"
    world.remove_node("b")
    world.add_node("no-engine")
    assert not [*warn_about_engine_sockets(forecast(world, mounting(Mount(socket, socket, MountType.BIND))))]
