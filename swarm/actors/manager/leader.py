"""Lists everything that only the leader runs. All leader-only work is started from this module.

The leader scope is nested in the manager scope. It is opened once this member is the leader and has applied all entries
from earlier terms. It is closed, and everything in it has stopped, before this manager follows another leader. Every
proposal carries the term, so a scope that is slow to stop cannot change anything.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from attrs import evolve

from swarm.actors.alerts.notifier import AlertNotifier
from swarm.actors.backups.api import BackupApi
from swarm.actors.backups.coordinator import BackupCoordinator
from swarm.actors.backups.restore_api import RestoreApi
from swarm.actors.certificates.api import CertificateApi
from swarm.actors.certificates.leader import make_certificate_issuer
from swarm.actors.context import ManagerContext
from swarm.actors.control.host_path_tracker import HostPathTracker
from swarm.actors.control.logs.broker import LogBroker
from swarm.actors.control.logs.failures import FailureRecorder
from swarm.actors.control.path_copies import PathCopier
from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.dispatcher.secret_drivers import dial_secret_driver
from swarm.actors.doctor.doctor import Doctor
from swarm.actors.identity.authority import record_certificate
from swarm.actors.images.images import ImagesActor
from swarm.actors.ingress.distributor import IngressDistributor
from swarm.actors.ingress.messages import INGRESS_ACTOR_NAME
from swarm.actors.ingress.traffic import TrafficCollector
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.actors.manager.rebalancer import Rebalancer
from swarm.actors.manager.roles import RoleManager
from swarm.actors.manager.scaler import Scaler
from swarm.actors.manager.usage import UsageReader
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.actors.volumes.csi_controller import CsiController
from swarm.actors.volumes.moves import VolumeMoveCoordinator
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token
from swarm.ca.unlock_key import UNLOCK_KEY_BYTES
from swarm.classes import frozen
from swarm.model.changes import Change, Create
from swarm.model.ids import NodeId
from swarm.model.objects import Cluster, JoinTokens, ManagerLock, ManagerStatus, Node
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.plan import planners
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.base import Planner
from swarm.plan.holds import record_hold
from swarm.runtime.actor import Actor
from swarm.runtime.scope import Scope
from swarm.wire.messages.backup_jobs import BACKUP_JOBS_ACTOR_NAME
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME
from swarm.wire.messages.usage import USAGE_ACTOR_NAME
from swarm.wire.messages.volume_restores import RESTORE_API_ACTOR_NAME

STORE_REQUEST_TIMEOUT_S = 20.0

PLANNERS = planners.PLANNERS
"""The leader's planners. Each runs in its own `ControlLoop`, named after the planner. Tests may patch this name to add
a planner.
"""


@frozen
class LeaderActorDefinition:
    """The definition of an actor that runs only on the leader. It holds the actor's name, a factory that creates the
    actor for a given Raft term, and whether peers can reach the actor by name.
    """

    name: str
    make: Callable[[ManagerContext, int], Actor]
    on_wire: bool = False


def _make_planner_loop(planner: Planner[Any], manager: ManagerContext, term: int) -> Actor:
    meter = manager.meters.get_planner_meter(planner.name)
    return ControlLoop(planner, manager.store, manager.clock, manager.entropy, term, manager.aside, meter)


LEADER_ACTORS: tuple[LeaderActorDefinition, ...] = (
    # Start this actor before the dispatcher, because nodes subscribe to it as soon as their sessions are open.
    LeaderActorDefinition(INGRESS_ACTOR_NAME, lambda manager, term: IngressDistributor(manager), on_wire=True),
    LeaderActorDefinition(
        "dispatcher",
        lambda manager, term: Dispatcher(
            manager.store,
            manager.clock,
            manager.entropy,
            term,
            manager.aside,
            manager.meters,
            manager.usages,
            partial(dial_secret_driver, manager.node.ports),
            manager.raft,
        ),
        on_wire=True,
    ),
    LeaderActorDefinition(
        "logs",
        lambda manager, term: LogBroker(manager.store, manager.node, manager.clock.now),
        on_wire=True,
    ),
    LeaderActorDefinition(
        "failures",
        lambda manager, term: FailureRecorder(
            manager.store, manager.view, partial(manager.router.find_local_actor, "logs"), manager.clock, term
        ),
    ),
    LeaderActorDefinition("doctor", lambda manager, term: Doctor(manager), on_wire=True),
    LeaderActorDefinition("traffic", lambda manager, term: TrafficCollector(manager), on_wire=True),
    LeaderActorDefinition("images", lambda manager, term: ImagesActor(manager), on_wire=True),
    LeaderActorDefinition("volume-moves", lambda manager, term: VolumeMoveCoordinator(manager), on_wire=True),
    LeaderActorDefinition("driver-volumes", lambda manager, term: CsiController(manager), on_wire=True),
    LeaderActorDefinition(BACKUP_JOBS_ACTOR_NAME, lambda manager, term: BackupCoordinator(manager), on_wire=True),
    LeaderActorDefinition("host-paths", HostPathTracker),
    LeaderActorDefinition("path-copies", PathCopier),
    LeaderActorDefinition("roles", RoleManager),
    LeaderActorDefinition("scaling", Scaler, on_wire=True),
    LeaderActorDefinition(USAGE_ACTOR_NAME, lambda manager, term: UsageReader(manager), on_wire=True),
    LeaderActorDefinition("rebalancer", Rebalancer, on_wire=True),
    LeaderActorDefinition(AlertsPlanner.name, partial(_make_planner_loop, AlertsPlanner())),
    LeaderActorDefinition("alerts", AlertNotifier, on_wire=True),
    LeaderActorDefinition("certificates", lambda manager, term: CertificateApi(manager), on_wire=True),
    LeaderActorDefinition("certificate-issuer", make_certificate_issuer),
    LeaderActorDefinition(BACKUP_API_ACTOR_NAME, lambda manager, term: BackupApi(manager), on_wire=True),
    LeaderActorDefinition(RESTORE_API_ACTOR_NAME, lambda manager, term: RestoreApi(manager), on_wire=True),
)


async def run_leader(scope: Scope, manager: ManagerContext, term: int) -> None:
    """Start all leader actors and planners in an open leader scope. Return once all of them have started."""
    await write_bootstrap_objects(manager, term)
    for entry in LEADER_ACTORS:
        ref = await scope.start(entry.name, partial(entry.make, manager, term))
        if entry.on_wire:
            manager.router.register(entry.name, ref)
    for planner in PLANNERS:
        instance = planner()
        await scope.start(instance.name, partial(_make_planner_loop, instance, manager, term))


def clean_up_leader(manager: ManagerContext) -> None:
    """Unregister the leader's actors, and clear the quarantine, usage data, routed hosts and leader metrics."""
    manager.aside.clear()
    manager.usages.clear()
    manager.ingress.clear()
    manager.meters.reset_leader_gauges()
    for entry in LEADER_ACTORS:
        if entry.on_wire:
            manager.router.unregister(entry.name)


async def write_bootstrap_objects(manager: ManagerContext, term: int) -> None:
    """Write the cluster object and the leader's node object to the store if this is the first leader of a new cluster.
    Later leaders find these objects already stored.
    """
    view = await manager.store.ask(ReadBarrier(), timeout_s=STORE_REQUEST_TIMEOUT_S)
    group = tuple(_build_bootstrap_changes(view, manager))
    if group:
        await manager.store.ask(ProposeChanges((group,), term=term), timeout_s=STORE_REQUEST_TIMEOUT_S)
    manager.node.state.clear_bootstrap()


def _build_bootstrap_changes(view: StoreView, manager: ManagerContext) -> list[Change]:
    changes: list[Change] = []
    founding = manager.node.state.load_bootstrap()
    if view.cluster is None and founding is not None:
        root = founding.root_certificate
        tokens = JoinTokens(
            worker=generate_token(root, manager.entropy.bytes(SECRET_RANDOM_BYTES)),
            manager=generate_token(root, manager.entropy.bytes(SECRET_RANDOM_BYTES)),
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
        status = ManagerStatus(manager.raft_id, manager.get_advertise_address())
        node = Node(manager.node_id, founding.spec, role=Role.MANAGER, manager=status, created_at=manager.clock.now())
        node = evolve(node, description=record_hold(node.description, manager.node.hold))
        changes.append(Create(record_certificate(node, manager.node.credentials.certificate_pem)))
    return changes
