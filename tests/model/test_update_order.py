"""Tests the update order that a routed service gets if its author chooses none."""

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import ContainerSpec, Mount, Port, ProcessSpec, Route, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import MountType, NetworkMode, UpdateOrder
from swarm.model.update_order import resolve_update_order
from swarm.plan.stacks.specs import merge_with_stored_spec
from tests.plan.ingress.admission_world import RouteWorld, make_spec

START, STOP = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST
SITE = ServiceSpec("web", TaskSpec(ContainerSpec("web")), routes=(Route("shop.test", 8000),))
VOLUME = Mount(type=MountType.VOLUME, source="data", target="/data")


def make_site(**fields):
    return evolve(SITE, task=TaskSpec(ContainerSpec("web", **fields)))


def get_orders(spec):
    return tuple((config or UpdateConfig()).order for config in (spec.update, spec.rollback))


NEW_SERVICES = {
    "plain": (SITE, START),
    "other update settings": (evolve(SITE, update=UpdateConfig(2, is_order_automatic=True)), START),
    "read-only volume": (make_site(mounts=(evolve(VOLUME, read_only=True),)), START),
    "tmpfs": (make_site(mounts=(Mount(type=MountType.TMPFS, source="", target="/tmp"),)), START),
    "chosen order": (evolve(SITE, update=UpdateConfig()), STOP),
    "volume": (make_site(mounts=(VOLUME,)), STOP),
    "host network": (make_site(network=NetworkMode.HOST), STOP),
    "device": (make_site(devices=("/dev/ttyUSB0",)), STOP),
    "host port": (evolve(SITE, ports=(Port(80, 8080),)), STOP),
    "at most one": (evolve(SITE, at_most_one=True), STOP),
    "process": (evolve(SITE, task=TaskSpec(ProcessSpec(("web",)))), STOP),
    "no route": (evolve(SITE, routes=()), STOP),
    "only a redirect": (evolve(SITE, routes=(Route("a.test", redirect="b.test"),)), STOP),
}


@pytest.mark.parametrize(("spec", "order"), NEW_SERVICES.values(), ids=NEW_SERVICES)
def test_new_service_starts_first_only_if_its_tasks_can_overlap(spec, order):
    assert get_orders(resolve_update_order(spec, None)) == (order, order)


def test_order_follows_later_revisions():
    stored = resolve_update_order(SITE, None)
    with_volume = resolve_update_order(evolve(stored, task=make_site(mounts=(VOLUME,)).task), stored)
    assert get_orders(with_volume) == (STOP, STOP)
    assert resolve_update_order(SITE, with_volume) == stored


def test_choosing_start_first_keeps_it_for_rollbacks():
    chosen = evolve(SITE, update=UpdateConfig(order=START))
    assert get_orders(resolve_update_order(chosen, resolve_update_order(SITE, None))) == (START, START)


def test_deleting_a_chosen_start_first_keeps_the_site_safe():
    assert get_orders(resolve_update_order(SITE, evolve(SITE, update=UpdateConfig(order=START)))) == (START, START)


@pytest.mark.parametrize("update", [None, UpdateConfig(2)])
def test_service_of_an_earlier_release_is_unchanged_by_its_own_file(update):
    stored = evolve(SITE, update=update)
    declared = evolve(SITE, update=update and evolve(update, is_order_automatic=True))
    assert merge_with_stored_spec(stored, declared) == stored


def test_service_of_an_earlier_release_gets_a_hint_when_its_tasks_are_replaced():
    world = RouteWorld()
    world.create(make_spec("web", "shop.test:80"))
    world.put("web", "shop.test:80")

    def is_hinted(**options):
        world.decide("web", "shop.test:80", **options)
        return any("start-first" in warning for warning in world.warnings)

    assert is_hinted(image="app:2")
    assert not is_hinted() and not is_hinted(image="app:2", update=UpdateConfig())


CONFIGS = st.none() | st.builds(UpdateConfig, order=st.sampled_from(UpdateOrder), is_order_automatic=st.booleans())
SPECS = st.builds(
    evolve, st.sampled_from([spec for spec, _ in NEW_SERVICES.values()]), update=CONFIGS, rollback=CONFIGS
)


@given(SPECS, st.none() | SPECS)
def test_chosen_orders_stay_and_a_second_deploy_changes_nothing(requested, stored):
    resolved = resolve_update_order(requested, stored)
    for before, after in ((requested.update, resolved.update), (requested.rollback, resolved.rollback)):
        assert before is None or before.is_order_automatic or after == before
    assert resolve_update_order(requested, resolved) == resolved == resolve_update_order(resolved, resolved)
