"""Tests the assignment of hidden ports, and which route changes replace tasks."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import HIDDEN_FIRST, HIDDEN_LAST
from swarm.model.ids import ServiceId
from swarm.model.published_ports import list_hidden_ports
from swarm.model.specs import Port, Route
from swarm.model.states import PublishMode, UpdateState
from swarm.plan.ingress import hidden_ports
from swarm.plan.ingress.hidden_ports import assign_hidden_ports
from swarm.plan.requests import routes as route_requests
from tests.plan.ingress.admission_world import ANNA, BOB, ROLLS_BACK, RouteWorld, make_spec
from tests.plan.world import preview


@pytest.fixture
def three_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hidden_ports, "HIDDEN_PORT_COUNT", 3)


def test_routes_to_one_port_share_a_number_and_client_values_are_ignored() -> None:
    routes = (Route("a.test", 80, hidden_port=22), Route("b.test", 80), Route("c.test", 81))
    redirect = Route("d.test", redirect="a.test", hidden_port=22)
    spec = assign_hidden_ports(RouteWorld().store, ServiceId("s"), evolve(make_spec("web"), routes=(*routes, redirect)))
    first, second, third, none = (route.hidden_port for route in spec.routes)
    assert HIDDEN_FIRST <= first == second != third <= HIDDEN_LAST
    assert none == 0


@pytest.mark.parametrize(
    "routes",
    [
        ("c.test:80", "b.test/x:81"),
        ("a.test:81", "b.test:80"),
        ("a.test:81,protocol=h2c", "b.test:80"),
        ("a.test:81", "b.test:81", "c.test:80"),
        ("a.test:80,allow=10.0.0.0/8,tls=off", "www.a.test,redirect=a.test"),
        (),
    ],
)
def test_route_changes_that_need_no_new_port_replace_no_task(routes: tuple[str, ...]) -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", "b.test:81")
    tasks, served = world.running_ids(), set(list_hidden_ports(world.service().spec))
    world.converge("web", *routes)
    assert world.running_ids() == tasks
    assert set(list_hidden_ports(world.service().spec)) <= served
    world.roll_back()
    world.pass_time(60)
    assert world.running_ids() == tasks
    assert set(list_hidden_ports(world.service().spec)) == served


def test_rollback_undoes_the_last_route_change_after_one_that_had_no_task_to_replace() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    tasks = world.running_ids()
    world.converge("web")
    world.converge("web", "a.test:80")
    assert world.running_ids() == tasks
    world.converge("web", "a.test:80", "b.test:80")
    world.roll_back()
    assert [route.host for route in world.service().spec.routes] == ["a.test"]


def test_route_to_a_new_port_replaces_tasks_and_the_plan_says_so() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    tasks, steps = (
        world.running_ids(),
        preview(world.store, make_spec("web", "a.test:80", "b.test:81"), world.now, world.ids),
    )
    world.converge("web", "a.test:80", "b.test:81")
    assert len(world.running_ids() - tasks) == 1
    assert [step.verb for step in steps] == ["stop", "start"]


def test_identical_request_creates_no_revision() -> None:
    world = RouteWorld()
    world.put("web", "a.test:80")
    world.put("web", "a.test:80")
    assert world.service().revision == 1


def test_route_keeps_its_number_when_its_port_changes_and_on_rollback() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    numbers = world.list_numbers("web")
    world.converge("web", "a.test:8000", image="app:2")
    assert world.list_numbers("web") == numbers
    world.roll_back()
    assert list_hidden_ports(world.service().spec) == (Port(80, numbers[0], mode=PublishMode.INGRESS),)


@pytest.mark.parametrize("image", ["app:1", "app:2"])
@pytest.mark.parametrize("others", [(), ("b.test:80",)])
@pytest.mark.parametrize("is_finished", [True, False])
def test_route_gets_another_number_when_its_port_and_protocol_change(
    image: str, others: tuple[str, ...], is_finished: bool
) -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", *others)
    numbers = world.list_numbers("web")
    (world.converge if is_finished else world.put)("web", "a.test:9000,protocol=h2c", *others, image=image)
    changed, *unchanged = world.list_numbers("web")
    assert changed not in numbers and unchanged == numbers[1:]
    world.roll_back()
    assert world.list_numbers("web") == numbers


def test_automatic_rollback_of_a_new_port_and_protocol_restores_the_number() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", update=ROLLS_BACK)
    routes = world.service().spec.routes
    world.broken.add("app:2")
    world.converge("web", "a.test:9000,protocol=h2c", image="app:2", update=ROLLS_BACK)
    assert world.service().spec.routes == routes


def test_new_protocol_does_not_reach_the_old_port_of_an_unfinished_update() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    numbers = world.list_numbers("web")
    world.put("web", "a.test:9000", image="app:2")
    world.put("web", "a.test:9000,protocol=h2c", image="app:2")
    assert world.list_numbers("web") != numbers


@pytest.mark.parametrize("image", ["app:1", "app:2"])
def test_route_keeps_its_number_when_only_its_protocol_changes(image: str) -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    numbers, tasks = world.list_numbers("web"), world.running_ids()
    world.converge("web", "a.test:80,protocol=h2c", image=image)
    assert world.list_numbers("web") == numbers
    assert (world.running_ids() == tasks) == (image == "app:1")
    world.roll_back()
    assert world.list_numbers("web") == numbers


@pytest.mark.parametrize("is_one_step", [True, False])
def test_new_host_never_reaches_the_old_port_of_old_tasks(is_one_step: bool) -> None:
    world = RouteWorld()
    world.converge("web", "admin.test:9000")
    if not is_one_step:
        world.put("web", "admin.test:80", image="app:2")
    world.put("web", "admin.test:80", "public.test:80", image="app:2")
    admin, public = world.list_numbers("web")
    assert admin != public


@pytest.mark.usefixtures("three_ports")
def test_released_numbers_are_reused_last_and_oldest_first() -> None:
    world, numbers = RouteWorld(), []
    for _ in range(6):
        world.put("web", "a.test:80")
        numbers += world.list_numbers("web")
        world.remove()
    assert len(set(numbers)) == 3
    assert numbers[:3] == numbers[3:]


@pytest.mark.usefixtures("three_ports")
def test_number_stays_taken_while_a_removed_service_has_tasks() -> None:
    world = RouteWorld()
    world.put("db", ports=(Port(1, HIDDEN_FIRST, mode=PublishMode.INGRESS), Port(2, HIDDEN_FIRST + 1)))
    world.converge("web", "a.test:80")
    assert world.list_numbers("web") == [HIDDEN_FIRST + 2]
    world.stubborn |= {task.id for task in world.tasks()}
    world.remove()
    world.pass_time(60)
    assert "hidden ports are in use" in world.refuse("api", "b.test:80")
    world.stubborn.clear()
    world.pass_time(60)
    world.put("api", "b.test:80")


def test_store_refuses_a_number_that_was_taken_concurrently(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hidden_ports, "HIDDEN_PORT_COUNT", 1)
    world = RouteWorld()
    first, second = world.decide("web", "a.test:80"), world.decide("api", "b.test:80")
    published = world.decide("db", ports=(Port(1, HIDDEN_FIRST),))
    assert [world.is_accepted(it) for it in (first, second, published)] == [True, False, False]
    assert "is the hidden port of a route" in world.refuse("db", ports=(Port(1, HIDDEN_FIRST),))


def test_one_deployer_cannot_use_up_the_hidden_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(route_requests, "HIDDEN_PORTS_PER_DEPLOYER_MAX", 2)
    world = RouteWorld()
    world.put("shop_web", "a.test:80", "b.test:81", by=ANNA)
    assert "3 routed ports" in world.refuse("wiki_web", "c.test:80", by=ANNA)
    world.put("shop_web", "a.test:80", "b.test:81", "c.test:80", by=ANNA)
    world.put("blog_web", "d.test:80", by=BOB)


def test_route_change_does_not_resume_a_paused_update() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80")
    world.broken.add("app:2")
    world.converge("web", "a.test:80", image="app:2")
    world.put("web", "b.test:80", image="app:2")
    assert (world.update_state(), world.service().previous) == (UpdateState.PAUSED, 1)


ROUTES = st.dictionaries(st.sampled_from("abc"), st.integers(80, 82))


@settings(max_examples=60)
@given(st.lists(st.tuples(st.sampled_from(["web", "api"]), ROUTES, st.integers(1, 2), st.booleans()), max_size=6))
def test_each_number_has_one_service_and_one_port(steps: list[tuple[str, dict[str, int], int, bool]]) -> None:
    world = RouteWorld()
    for name, ports, version, converges in steps:
        routes = [f"{host}.{name}.test:{port}" for host, port in ports.items()]
        (world.converge if converges else world.put)(name, *routes, image=f"app:{version}")
        spec = world.service(name).spec
        targets = {port.published: port.target for port in list_hidden_ports(spec)}
        assert all(targets[route.hidden_port] == route.port for route in spec.routes)
        assert all(world.store.routes.get_hidden_port_owner(number) == world.service(name).id for number in targets)
        for task in world.running(name) if converges else ():
            assert set(list_hidden_ports(spec)) <= set(list_hidden_ports(world.store.spec_of(task) or make_spec(name)))


def test_rollback_restores_port_and_protocol_but_keeps_a_later_rule() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", update=ROLLS_BACK)
    (old,) = world.service().spec.routes
    world.broken.add("app:2")
    world.put("web", "a.test:9000,protocol=h2c", image="app:2", update=ROLLS_BACK)
    world.converge("web", "a.test:9000,protocol=h2c,allow=10.0.0.0/8", image="app:2", update=ROLLS_BACK)
    assert world.service().spec.routes == (evolve(old, allow=("10.0.0.0/8",)),)


def test_rollback_restores_the_port_of_a_route_that_left_a_shared_hidden_port() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", "a.test/api:80", update=ROLLS_BACK)
    world.broken.add("app:2")
    world.put("web", "a.test:80", "a.test/api:9000", image="app:2", update=ROLLS_BACK)
    world.converge("web", "a.test:80,allow=10.0.0.0/8", "a.test/api:9000", image="app:2", update=ROLLS_BACK)
    assert [route.port for route in world.service().spec.routes] == [80, 80]
    assert world.get_site("a.test").allow == ("10.0.0.0/8",)
