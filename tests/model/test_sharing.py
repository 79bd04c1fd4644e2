"""Tests that the store interns equal specs as a single object."""

from __future__ import annotations

import sys
import weakref

from attrs import evolve

from swarm.model.changes import Create, Transaction, Update
from swarm.model.codec.changes import decode_objects, decode_transactions, encode_objects, encode_transactions
from swarm.model.objects import Revision, Service
from swarm.model.specs import ContainerSpec, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.store.sharing import INTERNED_SPECS_MAX, SharedSpecs
from swarm.model.store.store import Store


def build_create_transaction(id: str, spec: ServiceSpec) -> Transaction:
    return Create(Service(id, spec)), Create(Revision(id, 1, spec))


def make_spec(name: str, *command: str) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ProcessSpec(command)), Replicated(2))


def make_follower_store(*groups: Transaction) -> Store:
    """Return a store that decoded its entries from the wire, so that every object is a new instance."""
    store = Store()
    for index, group in enumerate(groups, start=1):
        results, _ = store.apply(decode_transactions(encode_transactions([group])), index)
        assert results == [None]
    return store


def test_a_follower_keeps_one_spec_for_a_service_and_its_revision() -> None:
    store = make_follower_store(build_create_transaction("a", make_spec("web", "serve")))
    assert store.revision("a", 1).spec is store.service("a").spec
    later = evolve(store.service("a"), spec=make_spec("web", "serve", "again"), revision=2)
    group = decode_transactions(encode_transactions([(Create(Revision("a", 2, later.spec)), Update(later))]))
    store.apply(group, 2)
    assert store.service("a").spec == later.spec
    assert store.revision("a", 2).spec is store.service("a").spec
    assert store.revision("a", 1).spec == make_spec("web", "serve")


def test_services_with_equal_task_specs_share_one_object() -> None:
    store = make_follower_store(
        *(build_create_transaction(name, make_spec(name, "serve")) for name in "ab"),
        build_create_transaction("c", make_spec("c", "other")),
    )
    a, b, c = (store.service(id).spec for id in "abc")
    assert a.task is b.task
    assert (a.name, b.name) == ("a", "b")
    assert c.task == make_spec("c", "other").task


def test_mappings_affect_equality_but_not_the_hash() -> None:
    one, other = (
        ServiceSpec("x", TaskSpec(ContainerSpec("image", labels={"tier": tier}, sysctls={"a": "b"}))) for tier in "pq"
    )
    assert hash(one.task) == hash(other.task)
    store = make_follower_store(
        build_create_transaction("a", one), build_create_transaction("b", evolve(other, name="y"))
    )
    assert store.service("a").spec == one
    assert store.service("b").spec.task == other.task


def test_restored_store_also_shares_specs() -> None:
    source = make_follower_store(*(build_create_transaction(name, make_spec(name, "serve")) for name in "ab"))
    store = Store()
    store.restore(decode_objects(encode_objects(source.dump())), 2)
    assert store.dump() == source.dump()
    assert store.service("a").spec.task is store.service("b").spec.task
    assert store.revision("b", 1).spec is store.service("b").spec


def test_spec_cache_is_bounded() -> None:
    shared = SharedSpecs()
    first = shared.share(make_spec("web", "0"), None)
    _in_use = [shared.share(make_spec("web", str(number)), None) for number in range(1, INTERNED_SPECS_MAX + 1)]
    again = shared.share(make_spec("web", "0"), None)
    assert again == first and again.task is not first.task
    assert shared.share(make_spec("api", "0"), None).task is again.task


def test_unused_spec_is_freed() -> None:
    shared = SharedSpecs()
    reference = weakref.ref(shared.share(make_spec("web", "0"), None).task)
    assert reference() is None


def test_specs_with_the_same_hash_stay_different() -> None:
    base = make_spec("web", "0")
    first, second = (evolve(base, task=evolve(base.task, force_update=number)) for number in (0, sys.hash_info.modulus))
    assert hash(first.task) == hash(second.task)
    shared = SharedSpecs()
    assert [shared.share(spec, None) for spec in (first, second, first)] == [first, second, first]
