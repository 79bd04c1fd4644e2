"""The leader's `volume-moves` actor: sends nodes their volume requests, stores their reports, and admits tasks.

The decisions are in `plan/volumes`, whose planners take the steps that need no node.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.messages import ReadUnmarkedVolumes
from swarm.actors.dispatcher.permissions import truncate_status_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import HEARTBEAT_INTERVAL_S, STORE_WATCH_WINDOW, WorkPublisherActor
from swarm.actors.volumes.node_requests import build_promotion_request, build_requests_by_node
from swarm.actors.volumes.reports import check_directories, record_request_failure
from swarm.model.changes import Kind, Transaction
from swarm.model.features import Feature
from swarm.model.ids import NodeId, Version
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.backups.first_scan import await_backup_scan
from swarm.plan.volumes.admission import admit_task
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.failover import apply_failover_report, apply_quarantine_report
from swarm.plan.volumes.first_use import UnmarkedVolumes
from swarm.plan.volumes.inventory import apply_mount_report, list_orphaned_mounts
from swarm.plan.volumes.migration import apply_copy_pass_report
from swarm.plan.volumes.reconcile import apply_directory_report
from swarm.plan.volumes.replication import abort_replication_round, apply_round_report
from swarm.runtime.actor import handles
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import volume_moves as api
from swarm.wire.messages.data_mounts import ListOrphanedMounts, ReportDataMounts


class VolumeMoveCoordinator(WorkPublisherActor[api.VolumeRequests]):
    """The leader's actor for local volumes. It serves the messages in `swarm/wire/messages/volume_moves.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._unmarked = UnmarkedVolumes(self._clock.now())
        self._has_requests = True
        self._requests: dict[NodeId, api.VolumeRequests] = {}
        self._requests_version: Version | None = None
        """The version of the store from which `_requests` was derived."""
        self._wants_reports = False
        """True once all managers run a version that can store volume generations, so that nodes should report their
        directories. From then on, older managers cannot join the cluster.
        """
        self._wants_data_mounts = False

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.VOLUME, Kind.NODE})), window=STORE_WATCH_WINDOW)
        self.call_later(HEARTBEAT_INTERVAL_S, self._resend_requests)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Send each node its volume requests if they have changed."""
        for event in message.events:
            if isinstance(event.before, Node) and event.after is None:
                self._unmarked.forget_node(event.before.id)
        is_waiting = self._has_requests or not self._wants_data_mounts
        has_upgraded = any(
            event.kind is Kind.NODE and event.alters(Node, _get_node_version) for event in message.events
        )
        is_relevant = any(event.kind is Kind.VOLUME for event in message.events) or (is_waiting and has_upgraded)
        if message.is_initial or self._has_requests or is_relevant:
            self._send_requests(message.view)

    @handles(ReadUnmarkedVolumes)
    def read_unmarked_volumes(self, request: ReadUnmarkedVolumes, turn: Turn[UnmarkedVolumes]) -> UnmarkedVolumes:
        return self._unmarked

    @handles(api.FollowVolumeRequests)
    def follow(self, request: api.FollowVolumeRequests, turn: StreamTurn[api.VolumeRequests]) -> None:
        """Subscribe the calling node to the stream of its volume requests."""
        node, view = self._get_calling_node(turn), self._local_view()
        self._add_follower(node, turn.sink)
        # reuse the cached requests, because all nodes subscribe to a new leader at once
        if view.version == self._requests_version:
            self._send_requests_to([node])
        else:
            self._send_requests(view)

    def _resend_requests(self) -> None:
        self._sent.clear()
        self._send_requests(self._local_view())
        self.call_later(HEARTBEAT_INTERVAL_S, self._resend_requests)

    def _send_requests(self, view: StoreView) -> None:
        self._requests, self._requests_version = build_requests_by_node(view), view.version
        # The images of replicas are listed permanently, and can wait for the next heartbeat.
        self._has_requests = any(it != api.VolumeRequests(images=it.images) for it in self._requests.values())
        self._wants_reports = self._wants_reports or view.versions.supports(Feature.VOLUME_GENERATIONS)
        self._wants_data_mounts = view.versions.supports(Feature.DATA_SAFETY)
        self._send_requests_to(list(self._followers))

    def _send_requests_to(self, node_ids: list[NodeId]) -> None:
        def add_settings(requests: api.VolumeRequests) -> api.VolumeRequests:
            return evolve(requests, wants_report=self._wants_reports, wants_data_mounts=self._wants_data_mounts)

        nothing = add_settings(api.VolumeRequests())
        for node in node_ids:
            self._send_work_list(node, add_settings(self._requests[node]) if node in self._requests else nothing)

    @handles(api.ReportDirectories)
    def handle_directories_report(self, request: api.ReportDirectories, turn: Turn[None]) -> None:
        """Store a node's reported directories and reconcile the affected volumes."""
        node_id, directories = self._get_calling_node(turn), check_directories(request.directories)
        self._unmarked.record_report(node_id, directories)

        def decide(view: StoreView) -> Transaction:
            node = view.node(node_id)
            if node is None or not view.versions.supports(Feature.VOLUME_GENERATIONS):
                return ()
            return apply_directory_report(view, node, directories, self._clock.now(), self._manager.entropy)

        self._commit_report(turn, decide)

    @handles(ReportDataMounts)
    def handle_data_mounts_report(self, request: ReportDataMounts, turn: Turn[bool]) -> None:
        """Store the data directories that a node's tasks have mounted."""
        node_id = self._get_calling_node(turn)
        self._commit_report_and_reply(
            turn, lambda view: apply_mount_report(view, node_id, request.mounts, self._clock.now())
        )

    @handles(ListOrphanedMounts)
    def list_orphans(self, request: ListOrphanedMounts, turn: Turn[tuple[str, ...]]) -> None:
        """Tell a node which of its anonymous volumes have no service."""
        node_id = self._get_calling_node(turn)
        self._commit_report_and_reply(turn, lambda view: ((), list_orphaned_mounts(view, node_id)))

    @handles(api.AdmitTask)
    def admit(self, request: api.AdmitTask, turn: Turn[api.TaskAdmission]) -> None:
        """Decide whether a task may start, based on the volume directories that its node reports."""
        node_id, directories = self._get_calling_node(turn), check_directories(request.directories)

        def decide(view: StoreView) -> tuple[Transaction, api.TaskAdmission]:
            node, task = view.node(node_id), view.task(request.task_id)
            if node is None or task is None or task.node_id != node_id:
                return (), api.TaskAdmission("the managers have no record of this task on this node")
            if not view.versions.supports(Feature.VOLUME_GENERATIONS):
                return (), api.TaskAdmission()
            now, ids = self._clock.now(), self._manager.entropy
            decision = admit_task(
                view,
                node,
                task,
                directories,
                now,
                ids,
                is_starting=request.is_starting,
                unmarked=self._unmarked,
                await_backup_scan=await_backup_scan,
            )
            promotions = tuple([build_promotion_request(name, primary) for name, primary in decision.promotions])
            return decision.changes, api.TaskAdmission(decision.wait_reason, promotions)

        self._commit_report_and_reply(turn, decide)

    @handles(api.ReportVolumeRequestFailed)
    def handle_request_failed(self, request: api.ReportVolumeRequestFailed, turn: Turn[None]) -> None:
        """Store why a node could not supersede, promote or delete a directory."""
        node, report = self._get_calling_node(turn), evolve(request, error=truncate_status_text(request.error))
        self._commit_report(turn, lambda view: record_request_failure(view, node, report, self._clock.now()))

    @handles(api.ReportMoveStepDone)
    def handle_move_step_done(self, request: api.ReportMoveStepDone, turn: Turn[None]) -> None:
        """Record that the target node of a volume move has finished a copy pass, or that the pass failed."""
        node, error = self._get_calling_node(turn), truncate_status_text(request.error)

        def decide(view: StoreView) -> Transaction:
            volume = view.volumes.get_by_name(request.volume)
            if volume is None or volume.move is None or volume.move.target != node:
                return ()
            return build_volume_transaction(
                volume, apply_copy_pass_report(volume, request.ticket, request.step, self._clock.now(), error)
            )

        self._commit_report(turn, decide)

    @handles(api.ReportReplicaStored)
    def handle_replica_stored(self, request: api.ReportReplicaStored, turn: Turn[None]) -> None:
        """Record that a node has a new replica, or that the replication round failed."""
        node, error = self._get_calling_node(turn), truncate_status_text(request.error)

        def decide(view: StoreView) -> Transaction:
            token, now = request.ticket, self._clock.now()
            if request.is_given_up:
                return abort_replication_round(view, token, node, error, now)
            return apply_round_report(
                view, token, node, now, age_s=request.age_s, paused_s=request.paused_s, error=error
            )

        self._commit_report(turn, decide)

    @handles(api.ReportReplicaFailover)
    def handle_replica_failover(self, request: api.ReportReplicaFailover, turn: Turn[None]) -> None:
        """Record that a replica has replaced a lost volume, or that the failover failed."""
        node, error, is_gone = self._get_calling_node(turn), truncate_status_text(request.error), request.is_gone
        self._commit_report(
            turn,
            lambda view: apply_failover_report(view, request.moment, node, self._clock.now(), error, is_gone=is_gone),
        )

    @handles(api.ReportVolumeQuarantined)
    def handle_volume_quarantined(self, request: api.ReportVolumeQuarantined, turn: Turn[None]) -> None:
        """Record the name under which a node has quarantined a volume's former primary directory, or the reason why the
        quarantine failed.
        """
        node, error = self._get_calling_node(turn), truncate_status_text(request.error)
        self._commit_report(turn, lambda view: apply_quarantine_report(view, request.volume, node, request.name, error))


def _get_node_version(node: Node) -> int:
    return node.description.version
