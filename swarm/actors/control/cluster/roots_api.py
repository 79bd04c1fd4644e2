"""The actor `roots`: answers operators' requests about the cluster's root certificate.

`plan/requests/root_rotation.py` decides, `control/requests.py` reads and commits, and the planner `root` ends
what begins here.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorsActor
from swarm.actors.control.streams.progress import follow
from swarm.actors.store.messages import WatchStore
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, make_request, new_key
from swarm.ca.cfssl import cross_request, read_cross
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.changes import Group, Kind
from swarm.model.objects import Cluster
from swarm.model.store.view import StoreView
from swarm.plan.requests import root_rotation as roots
from swarm.plan.requests.lookup import the_cluster
from swarm.ports.clock import Clock
from swarm.runtime.actor import on
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import roots as api
from swarm.wire.signer import Ask, first_answer, issue
from swarm.wire.websocket.handshake_check import find_handshake_error


class RootsApi(OperatorsActor):
    """Serves `swarm/wire/messages/roots.py`."""

    def __init__(self, manager: ManagerContext, ask: Ask) -> None:
        super().__init__(manager)
        self._ask = ask

    @on(api.GetRoot)
    def get(self, request: api.GetRoot, turn: Turn[api.RootView]) -> None:
        """Get the root, and the progress of its replacement."""
        self._read(turn, False, roots.root_view)

    @on(api.RotateRoot)
    def rotate(self, request: api.RotateRoot, turn: Turn[api.RootView]) -> None:
        """Begin to replace the root, or move the key of the present one."""

        async def decide(view: StoreView) -> tuple[Group, None]:
            now = self._clock.now()
            wanted, cluster = roots.wanted_root(view, request, now, self._manager.entropy), the_cluster(view)
            trials = await self._try(cluster, wanted, request.signers)
            if roots.is_present(cluster, wanted):
                cross, group = b"", roots.keep_root(cluster, wanted, request.signers)
            else:
                if cluster.signers:
                    cross = await self._sign_outside(cluster, wanted)
                else:
                    cross = roots.sign_new_root(cluster, wanted, self._manager.entropy)
                group = roots.replace_root(cluster, wanted, cross, request, now, self._manager.entropy)
            for trial in trials:
                check_trial(self._manager.node.credentials, trial, cross, cluster.root_certificate)
            return group, None

        async def write() -> api.RootView:
            await self._commit_newest(decide, self._author(turn))
            return roots.root_view(self._local())

        self.answer_in_job(turn, write)

    async def _try(self, cluster: Cluster, wanted: roots.NewRoot, signers: tuple[str, ...]) -> list[Credentials]:
        """Test certificates of the wanted root, one from each external CA or from the managers' key. So a mistake shows
        before nodes depend on it."""
        entropy, now = self._manager.entropy, self._clock.now()
        after = evolve(cluster, root_certificate=wanted.certificate, root_key=wanted.key, rotation=None)
        made = []
        ways: list[tuple[str, ...]] = [(url,) for url in signers]
        for urls in ways or [()]:
            key, serial = new_key(entropy.bytes(KEY_RANDOM_BYTES)), entropy.bytes(SERIAL_RANDOM_BYTES)
            one = evolve(after, signers=urls)
            leaf = await issue(one, make_request(key), self._me, PeerRole.MANAGER, now, serial, self._ask)
            made.append(Credentials(leaf, key, wanted.certificate))
        return made

    async def _sign_outside(self, cluster: Cluster, wanted: roots.NewRoot) -> bytes:
        """The new root, signed by the authorities that have the present root's key."""
        present = cluster.root_certificate
        body = cross_request(wanted.certificate, wanted.key)
        return await first_answer(
            cluster.signers, body, present, lambda answer: read_cross(answer, wanted.certificate, present), self._ask
        )

    @on(api.WatchRoot)
    def watch(self, request: api.WatchRoot, turn: StreamTurn[api.RootView]) -> None:
        """Stream the progress of the replacement."""
        self._tell_in_job(turn, follow_root, self._store, self._clock, turn.sink)


def check_trial(mine: Credentials, trial: Credentials, cross: bytes, present: bytes) -> None:
    """Raise INVALID if nodes would refuse each other once they have certificates like the one on trial.

    `mine` are credentials of today. Nodes trust the present root first, then both, then the new one alone.
    """
    both = present if trial.root_pem == present else present + trial.root_pem
    moved = Credentials(trial.certificate_pem + cross, trial.key_pem, both)
    done = evolve(moved, root_pem=trial.root_pem)
    for one, other in ((mine, moved), (evolve(mine, root_pem=both), moved), (done, done)):
        if why := find_handshake_error(one, other):
            raise roots.unusable(f"nodes would refuse what it signs: {why}")


async def follow_root(store: Ref, clock: Clock, sink: Sink[api.RootView]) -> None:
    """Send the root and the progress of its replacement whenever they change, until it is complete."""

    async def describe(view: StoreView) -> api.RootView:
        return roots.root_view(view)

    watched = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE}))
    await follow(store, clock, sink, lambda event: True, describe, lambda root: root.rotation is None, watched)
