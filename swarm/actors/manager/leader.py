"""The table of everything that only the leader runs. Leader-only work starts from here and from nowhere else.

The leader scope lies inside the manager scope. It is opened when this member leads and has applied everything of
earlier terms. Before this manager follows another leader, the scope is closed and everything in it has ended. Every
proposal carries the term, so that a scope that ends late changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from attrs import frozen

from swarm.actors.context import ManagerContext
from swarm.actors.control.logs.broker import LogBroker
from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.dispatcher.secret_drivers import dial_driver
from swarm.actors.doctor.doctor import Doctor
from swarm.actors.identity.authority import with_certificate
from swarm.actors.images.images import Images
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.actors.manager.rebalancer import Rebalancer
from swarm.actors.manager.roles import RoleManager
from swarm.actors.manager.scaler import Scaler
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.actors.volumes.csi_controller import DriverVolumes
from swarm.actors.volumes.moves import VolumeMoves
from swarm.ca.tokens import SECRET_RANDOM_BYTES, new_token
from swarm.ca.unlock_key import UNLOCK_KEY_BYTES
from swarm.model.changes import Change, Create
from swarm.model.ids import NodeId
from swarm.model.objects import Cluster, JoinTokens, ManagerLock, ManagerStatus, Node
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.plan import planners
from swarm.runtime.actor import Actor
from swarm.runtime.scope import Scope

ASK_TIMEOUT_S = 20.0

PLANNERS = planners.PLANNERS
"""Each runs in a `ControlLoop` of its own, which has the planner's name. Tests may replace this name to add a planner."""


@frozen
class LeaderActor:
    """One entry of the table: the actor's name, how it is created for a term, and whether peers may reach it by
    name."""

    name: str
    make: Callable[[ManagerContext, int], Actor]
    on_wire: bool = False


ACTORS: tuple[LeaderActor, ...] = (
    LeaderActor(
        "dispatcher",
        lambda manager, term: Dispatcher(
            manager.store,
            manager.clock,
            manager.entropy,
            term,
            manager.aside,
            manager.meters,
            manager.usages,
            partial(dial_driver, manager.node.ports),
        ),
        on_wire=True,
    ),
    LeaderActor(
        "logs", lambda manager, term: LogBroker(manager.store, manager.agent_of, manager.log_relays), on_wire=True
    ),
    LeaderActor("doctor", lambda manager, term: Doctor(manager), on_wire=True),
    LeaderActor("images", lambda manager, term: Images(manager), on_wire=True),
    LeaderActor("volume-moves", lambda manager, term: VolumeMoves(manager), on_wire=True),
    LeaderActor("driver-volumes", lambda manager, term: DriverVolumes(manager), on_wire=True),
    LeaderActor("roles", RoleManager),
    LeaderActor("scaling", Scaler, on_wire=True),
    LeaderActor("rebalancer", Rebalancer, on_wire=True),
)


async def run_leader(scope: Scope, manager: ManagerContext, term: int) -> None:
    """Start everything in the table in a leader scope that is open. Returns when all have started."""
    await found_cluster(manager, term)
    for entry in ACTORS:
        ref = await scope.start(entry.name, partial(entry.make, manager, term))
        if entry.on_wire:
            manager.router.register(entry.name, ref)
    for planner in PLANNERS:
        made = planner()
        meter = manager.meters.planner(made.name)
        loop = partial(ControlLoop, made, manager.store, manager.clock, manager.entropy, term, manager.aside, meter)
        await scope.start(made.name, loop)


def leave_leader(manager: ManagerContext) -> None:
    """Unregister the leader's actors, and forget what its planners set aside."""
    manager.aside.clear()
    manager.usages.clear()
    manager.meters.stopped_leading()
    for entry in ACTORS:
        if entry.on_wire:
            manager.router.unregister(entry.name)


async def found_cluster(manager: ManagerContext, term: int) -> None:
    """On the first leader of a new cluster, write the cluster object and the leader's node. Later leaders find them."""
    view = await manager.store.ask(ReadBarrier(), timeout_s=ASK_TIMEOUT_S)
    group = tuple(_missing(view, manager))
    if group:
        await manager.store.ask(ProposeChanges((group,), term=term), timeout_s=ASK_TIMEOUT_S)
    manager.node.state.founded()


def _missing(view: StoreView, manager: ManagerContext) -> list[Change]:
    changes: list[Change] = []
    founding = manager.node.state.founding()
    if view.cluster is None and founding is not None:
        root = founding.root_certificate
        tokens = JoinTokens(
            worker=new_token(root, manager.entropy.bytes(SECRET_RANDOM_BYTES)),
            manager=new_token(root, manager.entropy.bytes(SECRET_RANDOM_BYTES)),
        )
        cluster = Cluster(
            id=manager.cluster_id,
            root_certificate=root,
            root_key=founding.root_key,
            signers=founding.signers,
            tokens=tokens,
            created_at=manager.clock.now(),
            settings=founding.settings,
            lock=ManagerLock(1, manager.entropy.bytes(UNLOCK_KEY_BYTES))
            if founding.settings.autolock
            else ManagerLock(),
        )
        changes.append(Create(cluster))
    if view.node(NodeId(manager.node_id)) is None and founding is not None:
        status = ManagerStatus(manager.raft_id, manager.advertised())
        node = Node(manager.node_id, founding.spec, role=Role.MANAGER, manager=status, created_at=manager.clock.now())
        changes.append(Create(with_certificate(node, manager.node.credentials.certificate_pem)))
    return changes
