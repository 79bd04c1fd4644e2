"""Lists the ways in which a route can fail, each as a change to a healthy cluster and the message that it must cause."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from attrs import evolve, frozen

from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.changes import Create, Update
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, Service
from swarm.model.reports.routes import RouteProgress, RouteStatus
from swarm.model.specs import IngressSettings, Route, RouteProtocol
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.doctor.condition_findings import drop_repeated
from swarm.plan.doctor.facts import Finding
from swarm.plan.doctor.route_findings import check_routes
from swarm.plan.ingress.progress import RouteWait
from swarm.plan.ingress.proxy_state import SKIPPED_ROUTE_REASON
from swarm.plan.ingress.status import RouteAssessor, list_routed_services
from swarm.plan.published_ports.relay_targets import UNREACHABLE_REASON
from swarm.plan.slices import run_to_completion
from tests.plan.conditions.findings import list_findings
from tests.plan.world import World, planners, spec

DAY = 86_400.0
HOST = "shop.example.com"
ROUTE = Route(HOST, 8000, hidden_port=61_000)
MONDAY = Instant(1_797_811_200.0)
"""2026-12-21 00:00 UTC. The world's clock starts on the following Thursday."""


class RouteWorld(World):
    """A cluster of the nodes w1 and w2, in which the service `shop` has one route and no certificate yet."""

    def __init__(self, *routes: Route) -> None:
        super().__init__("w1 w2", all=[*planners(), AlertsPlanner()])
        self.rehearsal.now = Instant(MONDAY + 3.5 * DAY)
        self.unconfirmed: list[str] = []
        """The nodes that have not confirmed the routes."""
        self.add_service("shop", *(routes or (ROUTE,)))

    def add_service(self, name: str, *routes: Route) -> None:
        self.create(evolve(spec(name), routes=routes))
        self.run()

    def change_routes(self, *routes: Route) -> None:
        self.declare(evolve(self.service("shop").spec, routes=routes))
        self.run()

    def put_certificate(self, host: str = HOST, **fields: Any) -> None:
        old = self.store.certificates.get(host)
        self.commit(Create(HostCertificate(host, **fields)) if old is None else Update(evolve(old, **fields)))

    def issue_certificate(self, host: str = HOST, *, days: float = 90, days_left: float = 90, **fields: Any) -> None:
        end = self.now + days_left * DAY
        fields = {"problem": "", "failing_since": 0.0, "issuer": "Test CA", **fields}
        self.put_certificate(
            host, chain=f"chain {end}", key="KEY", not_before=end - days * DAY, not_after=end, **fields
        )

    def describe_nodes(self, names: str, **fields: Any) -> None:
        for node in map(self._get_node, names.split()):
            self.commit(Update(evolve(node, description=evolve(node.description, **fields))))

    def configure(self, **settings: Any) -> None:
        cluster = self.store.cluster
        assert cluster is not None
        self.commit(Update(evolve(cluster, settings=evolve(cluster.settings, ingress=IngressSettings(**settings)))))

    def close_ports(self, count: int = 1) -> None:
        """Have the nodes report that the first `count` tasks of `shop` do not listen."""
        self.describe_nodes("w1 w2", closed_ports=tuple([(task.id, 8000) for task in self.running("shop")[:count]]))

    def _get_node(self, name: str) -> Node:
        node = self.store.node(NodeId(name))
        assert node is not None
        return node

    def _list_pending_nodes(self, view: StoreView, host: str) -> list[Node]:
        return [*map(self._get_node, self.unconfirmed)]

    def make_assessor(self) -> RouteAssessor:
        return RouteAssessor(self.store, self.now, self._list_pending_nodes)

    def list_routes(self, *services: Service) -> list[RouteStatus]:
        return run_to_completion(self.make_assessor().assess_services(services or list_routed_services(self.store)))

    def list_findings(self) -> list[Finding]:
        routes = check_routes(self.make_assessor().health, self.list_routes())
        return drop_repeated([*list_findings(self, "ingress", "route"), *routes])

    def watch_routes(self, patience_s: float = 30.0) -> Iterator[RouteProgress]:
        """Yield the progress of the routes of `shop` once a second, until the wait is over."""
        wait = RouteWait(patience_s)
        while True:
            shop = self.service("shop")
            removals = self.make_assessor().find_pending_removals([shop])
            progress = wait.evaluate(self.store, [shop], self.list_routes(shop), removals, self.now, self.now)
            yield progress
            if progress.failure or not progress.waits_for:
                return
            self.pass_time(1)


@frozen
class RouteFailure:
    """One way in which a route can fail, and how it must be reported.

    `cause` breaks a healthy world. The route must then have `state`, and `swarm doctor` must report `message`. A command
    that waits for the route must exit with `exit_code` after `wait_s` seconds.
    """

    name: str
    cause: Callable[[RouteWorld], object]
    message: str
    state: str = "degraded"
    exit_code: int = 0
    wait_s: int = 0
    is_suggestion: bool = False

    def build_world(self) -> RouteWorld:
        world = RouteWorld()
        world.issue_certificate()
        world.pass_time(120)
        self.cause(world)
        return world


def _fail_first_order(kind: CertificateProblem, text: str, message: str = "", **expected: Any) -> RouteFailure:
    def cause(world: RouteWorld) -> None:
        world.put_certificate(chain="", problem=text, problem_kind=kind, failing_since=world.now)

    return RouteFailure(kind.value, cause, message or text, **expected)


def _fail_tasks(world: RouteWorld) -> None:
    world.broken.add("1")
    world.report(world.running("shop")[0].id, TaskState.FAILED)
    world.pass_time(20)


def _lose_ingress_node(world: RouteWorld) -> None:
    world.configure(constraints=("node.hostname==w2",))
    world.set_node("w2", state=NodeState.DOWN)


def _close_some_ports(world: RouteWorld) -> None:
    world.scale(3, "shop")
    world.pass_time(20)
    world.close_ports(2)


def _shadow_canary(world: RouteWorld, other: Route) -> None:
    world.change_routes(evolve(ROUTE, share=10))
    world.add_service("app", other)


FAILURES = (
    _fail_first_order(
        CertificateProblem.NO_DNS, f"{HOST} has no address yet: point it at this cluster; checking every 30 s",
        state="pending", is_suggestion=True,
    ),
    _fail_first_order(CertificateProblem.WRONG_ADDRESS, f"{HOST} also leads to 2001:db8::7, which is not this cluster"),
    _fail_first_order(
        CertificateProblem.PORT_CLOSED, "203.0.113.5:80 does not answer", f"{HOST} has no certificate: 203.0.113.5:80 does"
    ),
    _fail_first_order(
        CertificateProblem.CA_ERROR, f"cannot fetch http://{HOST}/x", f"{HOST} has no certificate: cannot fetch"
    ),
    _fail_first_order(CertificateProblem.CAA, "a CAA record of example.com excludes this CA"),
    RouteFailure(
        "rate-limit",
        lambda world: world.put_certificate(chain="", problem="too many certificates", next_attempt_at=world.now + 2.3 * 3600),
        f"{HOST} has no certificate: too many certificates; next attempt at 14:20 UTC",
    ),
    _fail_first_order(CertificateProblem.FRONT_PROXY, "a proxy in front answers 526"),
    _fail_first_order(CertificateProblem.REDIRECT_LOOP, f"{HOST} redirects to itself"),
    RouteFailure(
        "redirect-loop-with-certificate",
        lambda world: world.put_certificate(problem=f"{HOST} redirects to itself", problem_kind=CertificateProblem.REDIRECT_LOOP),
        f"{HOST} redirects to itself",
    ),
    RouteFailure(
        "renewal-fails",
        lambda world: world.issue_certificate(days_left=9.5, problem="the CA is down", failing_since=MONDAY),
        f"the certificate of {HOST} expires in 9 days; renewal has failed since Monday: the CA is down",
    ),
    RouteFailure(
        "expired",
        lambda world: world.issue_certificate(
            days_left=-3, problem="refused", failing_since=MONDAY - 30 * DAY, next_attempt_at=MONDAY + 4 * DAY
        ),
        "expired 3 days ago; renewal has failed since 2026-11-21: refused; next attempt at 2026-12-25 00:00 UTC",
    ),
    RouteFailure(
        "custom-wildcard-expires",
        lambda world: world.issue_certificate("*.example.com", days_left=5, is_custom=True),
        "the certificate of *.example.com expires in 5 days; it is not renewed automatically",
    ),
    RouteFailure(
        "wildcard-without-certificate",
        lambda world: world.change_routes(evolve(ROUTE, host="*.example.org")),
        "*.example.org has no certificate, and a wildcard cannot get one automatically: run `swarm cert set",
    ),
    RouteFailure(
        "certificate-refused",
        lambda world: world.describe_nodes("w2", refused_certificates=((HOST, "the key is too small"),)),
        f"w2 cannot load the certificate of {HOST}: the key is too small",
    ),
    RouteFailure(
        "route-skipped",
        lambda world: world.describe_nodes("w2", refused_certificates=((HOST, SKIPPED_ROUTE_REASON),)),
        f"w2 does not serve all routes of {HOST}: its version of swarm does not support",
    ),
    RouteFailure(
        "port-in-use",
        lambda world: world.describe_nodes("w2", proxy_error="port 80 is in use"),
        "w2 serves no routes: port 80 is in use",
    ),
    RouteFailure(
        "hidden-port-in-use",
        lambda world: world.describe_nodes("w2", refused_ports=(("61000/tcp", "Address already in use"),)),
        "w2 cannot forward requests to shop through port 61000: Address already in use",
    ),
    RouteFailure(
        "relay-behind-a-router",
        lambda world: world.describe_nodes("w2", refused_ports=(("61000/tcp", UNREACHABLE_REASON),)),
        "w2 cannot forward requests to shop through port 61000: a node without root and nft",
    ),
    RouteFailure(
        "hidden-port-in-use-everywhere",
        lambda world: world.describe_nodes("w1 w2", refused_ports=(("61000/tcp", "Address already in use"),)),
        "w2 cannot forward requests to shop through port 61000: Address already in use", "unavailable", 1, 5,
    ),
    RouteFailure(
        "haproxy-missing-everywhere",
        lambda world: world.describe_nodes("w1 w2", proxy_error="apt-get install haproxy (2.6 or newer)"),
        "w2 serves no routes: apt-get install haproxy (2.6 or newer)", "unavailable", 1, 5,
    ),
    RouteFailure(
        "old-node",
        lambda world: world.describe_nodes("w2", version=Feature.ROUTES - 1),
        "w2 serves no routes: it runs an older version of swarm",
    ),
    RouteFailure(
        "replaced-binary",
        lambda world: world.describe_nodes("w2", has_outdated_proxy=True),
        "w2 still runs a proxy whose program or library an upgrade has replaced", "active", is_suggestion=True,
    ),
    RouteFailure(
        "no-node-matches",
        lambda world: world.configure(constraints=("node.labels.edge==yes",)),
        "no node matches --ingress-constraint node.labels.edge==yes", "unavailable", 1, 5,
    ),
    RouteFailure("no-node-reachable", _lose_ingress_node, "no ingress node is reachable: w2", "unavailable", 1, 5),
    RouteFailure(
        "node-does-not-confirm",
        lambda world: world.unconfirmed.append("w2"),
        f"w2 has not applied the latest change to {HOST} yet", "pending", 1, 30, is_suggestion=True,
    ),
    RouteFailure(
        "duplicate-route",
        lambda world: world.add_service("app", evolve(ROUTE, hidden_port=61_001)),
        f"shop gets no requests for {HOST} while service app routes it",
    ),
    RouteFailure(
        "disjoint-allow-lists",
        lambda world: world.change_routes(evolve(ROUTE, allow=("10.0.0.0/8",)), evolve(ROUTE, path="/a", allow=("::/64",))),
        f"{HOST} admits no client",
    ),
    RouteFailure(
        "canary-without-primary",
        lambda world: world.change_routes(evolve(ROUTE, share=10)),
        f"shop gets all requests for {HOST} instead of 10%",
    ),
    RouteFailure(
        "canary-with-other-protocol",
        lambda world: _shadow_canary(world, evolve(ROUTE, hidden_port=61_001, protocol=RouteProtocol.H2C)),
        f"shop gets no requests for {HOST}: service app redirects it or uses another protocol",
    ),
    RouteFailure("wrong-port", RouteWorld.close_ports, "shop.1 accepts no connections at port 8000", "unavailable", 1, 30),
    RouteFailure("some-tasks-do-not-listen", _close_some_ports, "shop.1 and 1 other task accept no connections at port 8000"),
    RouteFailure(
        "no-task", _fail_tasks, "shop has no running task for its route: requests get status 503, unless a task starts soon",
        "unavailable", 1, 30,
    ),
    RouteFailure(
        "scaled-to-zero", lambda world: (world.scale(0, "shop"), world.run()), "shop is scaled to 0", "stopped",
        is_suggestion=True,
    ),
)  # fmt: skip
