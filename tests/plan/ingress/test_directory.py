"""Tests the leader's directory of routed hosts together with a node's table of them."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.certificates import AcmeAccount, HostCertificate
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.specs import IngressSettings, NodeSpec, Route
from swarm.model.states import Membership, NodeState
from swarm.model.store.store import Store
from swarm.plan.ingress import directory as directory_module
from swarm.plan.ingress.directory import IngressDirectory
from swarm.plan.ingress.hosts import build_proxy_settings, build_routed_host, list_affected_hosts
from swarm.plan.ingress.nodes import is_ingress_node, list_ingress_nodes, matches_ingress_constraints
from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState
from swarm.plan.ingress.updates import IngressTable, IngressUpdate
from tests.plan.world import World, spec

A = NodeId("a")
HOSTS = ("a.example.com", "b.example.com", "c.example.org", "*.example.com")


class Cluster:
    """A store whose events reach a directory, and the table of node `a`, which is subscribed to the directory."""

    def __init__(self) -> None:
        self.world = World("a")
        self.table = IngressTable()
        self.failures: list[str] = []
        self.world.checks.append(
            lambda world, event: self.directory.mark_stale(list_affected_hosts(world.store, event))
        )
        self.elect_leader()
        self.world.create(spec())

    def elect_leader(self) -> None:
        self.directory = IngressDirectory()
        self.directory.mark_all_stale(self.world.store)
        self.table.discard_pages()
        self.directory.subscribe(A, "id", self.table.digest)

    def set_routes(self, *hosts: str, **fields: Any) -> None:
        service = self.world.service()
        routes = tuple([Route(host, 8000, hidden_port=61000, **fields) for host in hosts])
        self.world.commit(Update(evolve(service, spec=evolve(service.spec, routes=routes))))

    def toggle_certificate(self, host: str) -> None:
        exists = self.world.store.certificates.get(host) is not None
        self.world.commit(
            Delete(Kind.CERTIFICATE, host) if exists else Create(HostCertificate(host, True, "chain", "k3y"))
        )

    def send_page(self) -> IngressUpdate | None:
        while self.directory.refresh_batch(self.world.store, lambda host, bug: self.failures.append(host)):
            pass
        page = self.directory.build_page(A)
        if page is not None:
            self.table.add_page(page)
        return page

    def send_all(self) -> list[IngressUpdate]:
        return list(iter(self.send_page, None))

    def confirm(self) -> None:
        self.send_all()
        self.directory.confirm(A, "id", self.directory.sequence)

    def list_pending(self, host: str) -> list[str]:
        return [node.id for node in self.directory.list_pending_nodes(self.world.store, host)]

    def build_expected_state(self) -> ProxyState:
        store = self.world.store
        routed = [each for host in HOSTS if (each := build_routed_host(store, host)) is not None]
        certificates = {each.certificate.host: each.certificate for each in routed if each.certificate}
        return ProxyState(build_proxy_settings(store), {each.site.host: each.site for each in routed}, certificates)


STEPS = st.one_of(
    st.tuples(st.just("set_routes"), st.lists(st.sampled_from(HOSTS), unique=True)),
    st.tuples(st.just("toggle_certificate"), st.tuples(st.sampled_from(HOSTS))),
    st.tuples(st.sampled_from(["send_page", "send_all", "elect_leader"]), st.just(())),
)


@given(st.lists(STEPS, max_size=20))
def test_node_changes_its_state_only_to_the_stored_one(steps: list[tuple[str, Any]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(directory_module, "HOSTS_PER_BATCH", 1)
        cluster = Cluster()
        for name, arguments in steps:
            before = cluster.table.state
            getattr(cluster, name)(*arguments)
            assert cluster.table.state in (before, cluster.build_expected_state())
        cluster.send_all()
        assert cluster.table.state == cluster.build_expected_state()
        cluster.elect_leader()
        assert [(page.is_reset, page.hosts) for page in cluster.send_all()] == [(False, ())]


def test_one_change_sends_one_host() -> None:
    cluster = Cluster()
    cluster.set_routes(*HOSTS)
    cluster.send_all()
    cluster.toggle_certificate("c.example.org")
    (page,) = cluster.send_all()
    assert [routed.site.host for routed in page.hosts] == ["c.example.org"]
    assert cluster.table.hidden_ports == {61000}
    assert "k3y" not in f"{page} {page.hosts} {cluster.table.state}"


def test_node_that_reads_no_pages_costs_bounded_memory_and_then_gets_all_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory_module, "HOSTS_PER_BATCH", 1)
    cluster = Cluster()
    cluster.set_routes(*HOSTS)
    cluster.send_all()
    cluster.set_routes(*HOSTS, has_tls=False)
    assert cluster.send_page().checkpoint is None
    for number in range(30):
        cluster.set_routes(HOSTS[0], f"preview-{number}.example.com")
        while cluster.directory.refresh_batch(cluster.world.store, lambda host, bug: None):
            pass
        assert len(cluster.directory._subscriptions[A].unsent) < 10
    cluster.set_routes(*HOSTS[:2])
    assert any(page.is_reset for page in cluster.send_all())
    assert cluster.table.state == cluster.build_expected_state()


def test_large_hosts_get_pages_of_their_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory_module, "PAGE_BYTES", 10)
    cluster = Cluster()
    cluster.set_routes(*HOSTS)
    assert [len(page.hosts) for page in cluster.send_all()] == [1] * len(HOSTS)


def test_key_is_sent_only_for_a_route_with_tls() -> None:
    cluster = Cluster()
    cluster.toggle_certificate("*.example.com")
    for host, has_tls, expected in (
        ("c.example.org", True, []),
        ("a.example.com", False, []),
        ("a.example.com", True, ["*.example.com"]),
    ):
        cluster.set_routes(host, has_tls=has_tls)
        cluster.send_all()
        assert list(cluster.table.state.certificates) == expected


def test_host_that_cannot_be_built_is_removed_and_the_others_are_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    cluster.set_routes(*HOSTS)
    cluster.confirm()

    def fail_for_first_host(view: Store, host: str) -> object:
        if host == HOSTS[0]:
            raise ValueError(host)
        return build_routed_host(view, host)

    monkeypatch.setattr(directory_module, "build_routed_host", fail_for_first_host)
    cluster.set_routes(*HOSTS, allow=("192.0.2.0/24",))
    cluster.confirm()
    assert (cluster.failures, set(cluster.table.state.sites)) == ([HOSTS[0]], set(HOSTS[1:]))
    assert [cluster.list_pending(host) for host in HOSTS[:2]] == [["a"], []]


def test_node_is_pending_until_it_confirms_the_stored_host() -> None:
    cluster = Cluster()
    first, second = HOSTS[:2]
    assert cluster.list_pending(first) == []
    cluster.set_routes(first)
    cluster.directory.confirm(A, "id", 99)
    assert cluster.list_pending(first) == ["a"]
    cluster.send_all()
    cluster.directory.confirm(A, "an earlier subscription", cluster.directory.sequence)
    assert cluster.list_pending(first) == ["a"]
    cluster.confirm()
    cluster.set_routes(first, second)
    assert (cluster.list_pending(first), cluster.list_pending(second)) == ([], ["a"])
    cluster.confirm()
    cluster.set_routes(second)
    cluster.send_all()
    assert (cluster.list_pending(first), cluster.list_pending(second)) == (["a"], [])
    cluster.confirm()
    assert cluster.list_pending(first) == []
    cluster.directory.unsubscribe(A)
    assert cluster.list_pending(second) == ["a"]


def test_new_thumbprint_makes_every_host_pending() -> None:
    cluster = Cluster()
    cluster.set_routes(HOSTS[0])
    cluster.confirm()
    cluster.world.commit(Create(AcmeAccount(IngressSettings().acme_url, "account key", "thumb")))
    assert cluster.list_pending(HOSTS[0]) == ["a"]
    cluster.send_all()
    assert (cluster.table.state.settings.thumbprint, cluster.list_pending(HOSTS[0])) == ("thumb", ["a"])
    cluster.confirm()
    assert cluster.list_pending(HOSTS[0]) == []


def test_nodes_that_cannot_confirm_are_not_waited_for() -> None:
    cluster = Cluster()
    cluster.world.add_node("down", NodeState.DOWN)
    cluster.world.add_node("old", version=9)
    cluster.world.add_node("broken", proxy_error="port 80 is in use")
    cluster.set_routes(HOSTS[0])
    assert cluster.list_pending(HOSTS[0]) == ["a"]
    assert [node.id for node in list_ingress_nodes(cluster.world.store)] == ["a", "down", "broken"]


@pytest.mark.parametrize(
    ("constraints", "expected"),
    [((), True), (("node.id==a",), True), (("node.id==a", "node.role==manager"), False), (("nonsense",), False)],
)
def test_constraints_select_ingress_nodes(constraints: tuple[str, ...], expected: bool) -> None:
    node, settings = World("a").store.node(A), IngressSettings(constraints=constraints)
    assert is_ingress_node(settings, node) is matches_ingress_constraints(settings, node) is expected
    assert not is_ingress_node(settings, evolve(node, spec=NodeSpec(membership=Membership.PENDING)))


def test_store_without_a_cluster_has_no_ingress() -> None:
    assert (list_ingress_nodes(Store()), build_proxy_settings(Store())) == ([], ProxySettings())
