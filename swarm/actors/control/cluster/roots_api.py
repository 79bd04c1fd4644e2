"""The `roots` actor: handles operator requests about the cluster's root CA.

`plan/requests/root_rotation.py` computes the changes, and `control/requests.py` commits them. The `root` planner
completes a rotation that starts here.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.streams.progress import stream_progress
from swarm.actors.store.messages import WatchStore
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, create_csr, generate_key
from swarm.ca.cfssl import build_cross_sign_request, parse_cross_sign_response
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.changes import Kind, Transaction
from swarm.model.objects import Cluster
from swarm.model.store.view import StoreView
from swarm.plan.requests import root_rotation as roots
from swarm.plan.requests.lookup import require_cluster
from swarm.ports.clock import Clock
from swarm.runtime.actor import handles
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import roots as api
from swarm.wire.signer import ExternalCaPost, issue_certificate, try_external_cas
from swarm.wire.websocket.handshake_check import find_handshake_error


class RootsApi(OperatorApiActor):
    """The root CA API actor. Handles the messages in `swarm/wire/messages/roots.py`."""

    def __init__(self, manager: ManagerContext, post_to_external_ca: ExternalCaPost) -> None:
        super().__init__(manager)
        self._post_to_external_ca = post_to_external_ca

    @handles(api.GetRoot)
    def get(self, request: api.GetRoot, turn: Turn[api.RootView]) -> None:
        """Return the root certificate and the progress of any rotation."""
        self._serve_read(turn, False, roots.build_root_view)

    @handles(api.RotateRoot)
    def rotate(self, request: api.RotateRoot, turn: Turn[api.RootView]) -> None:
        """Start a root rotation, or move the current root CA's key between the managers and external CAs."""

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            now = self._clock.now()
            new_root, cluster = roots.resolve_new_root(view, request, now, self._manager.entropy), require_cluster(view)
            trials = await self._issue_trial_certificates(cluster, new_root, request.signers)
            if roots.is_current_root(cluster, new_root):
                cross, group = b"", roots.relocate_root_key(cluster, new_root, request.signers)
            else:
                if cluster.signers:
                    cross = await self._cross_sign_externally(cluster, new_root)
                else:
                    cross = roots.sign_new_root(cluster, new_root, self._manager.entropy)
                group = roots.start_root_rotation(cluster, new_root, cross, request, now, self._manager.entropy)
            for trial in trials:
                check_trial_certificate(self._manager.node.credentials, trial, cross, cluster.root_certificate)
            return group, None

        async def write() -> api.RootView:
            await self._commit_with_retry(decide, self._get_author(turn))
            return roots.build_root_view(self._local_view())

        self.answer_in_job(turn, write)

    async def _issue_trial_certificates(
        self, cluster: Cluster, new_root: roots.NewRootCa, signers: tuple[str, ...]
    ) -> list[Credentials]:
        """Issue trial certificates under the new root CA: one from each external CA, or a single certificate signed
        with the key that the managers hold.

        The trial exposes a misconfiguration before any node depends on the new root CA.
        """
        entropy, now = self._manager.entropy, self._clock.now()
        after = evolve(cluster, root_certificate=new_root.certificate, root_key=new_root.key, rotation=None)
        trials = []
        signer_groups: list[tuple[str, ...]] = [(url,) for url in signers]
        for urls in signer_groups or [()]:
            key, serial = generate_key(entropy.bytes(KEY_RANDOM_BYTES)), entropy.bytes(SERIAL_RANDOM_BYTES)
            trial_cluster = evolve(after, signers=urls)
            leaf = await issue_certificate(
                trial_cluster, create_csr(key), self._node_id, PeerRole.MANAGER, now, serial, self._post_to_external_ca
            )
            trials.append(Credentials(leaf, key, new_root.certificate))
        return trials

    async def _cross_sign_externally(self, cluster: Cluster, new_root: roots.NewRootCa) -> bytes:
        """Have the new root cross-signed by the external CAs that hold the current root's key."""
        current_root = cluster.root_certificate
        body = build_cross_sign_request(new_root.certificate, new_root.key)
        return await try_external_cas(
            cluster.signers,
            body,
            current_root,
            lambda answer: parse_cross_sign_response(answer, new_root.certificate, current_root),
            self._post_to_external_ca,
        )

    @handles(api.WatchRoot)
    def watch(self, request: api.WatchRoot, turn: StreamTurn[api.RootView]) -> None:
        """Stream the progress of the root rotation."""
        self._stream_in_job(turn, stream_root_rotation, self._store, self._clock, turn.sink)


def check_trial_certificate(
    local_credentials: Credentials, trial: Credentials, cross_certificate: bytes, current_root_pem: bytes
) -> None:
    """Raise INVALID if nodes would reject each other once they hold certificates like `trial`.

    `local_credentials` holds this manager's current credentials. Each phase of the rotation is checked: nodes first
    trust the current root CA, then both root CAs, then only the new one.
    """
    both = current_root_pem if trial.root_pem == current_root_pem else current_root_pem + trial.root_pem
    moved = Credentials(trial.certificate_pem + cross_certificate, trial.key_pem, both)
    done = evolve(moved, root_pem=trial.root_pem)
    for credentials, other in (
        (local_credentials, moved),
        (evolve(local_credentials, root_pem=both), moved),
        (done, done),
    ):
        if handshake_error := find_handshake_error(credentials, other):
            raise roots.make_unusable_root_error(
                f"nodes would reject the certificates signed by this CA: {handshake_error}"
            )


async def stream_root_rotation(store: Ref, clock: Clock, sink: Sink[api.RootView]) -> None:
    """Stream the root CA's status and the rotation progress whenever they change, until the rotation is complete."""

    async def describe(view: StoreView) -> api.RootView:
        return roots.build_root_view(view)

    watched = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE}))
    await stream_progress(store, clock, sink, lambda event: True, describe, lambda root: root.rotation is None, watched)
