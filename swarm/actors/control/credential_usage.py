"""Collects the uses of users' credentials on one manager, and has the leader store them now and then.

`plan/access/credential_usage.py` decides which uses are stored. No timer runs while there is nothing to store.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import trio

from swarm.actors.context import ManagerContext
from swarm.ca.identity import Peer
from swarm.model.ids import Instant
from swarm.model.users import CredentialUse, User
from swarm.plan.access.credential_usage import CredentialUsage, needs_storing, select_uses_to_store
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Ref
from swarm.wire.messages.users import GetCredentialUses, RecordCredentialUses

log = logging.getLogger(__name__)

STORE_DELAY_S = 60.0
"""Seconds for which uses are collected before they are stored. A manager causes at most one write in this time."""
STORE_TIMEOUT_S = 20.0
STORED_USES_MAX = 1_000
"""The maximum number of uses in one request to the leader."""
GATHER_TIMEOUT_S = 1.0
"""Seconds to wait for the uses that another manager remembers. Without them, a listing shows the stored times."""


class CredentialUsageRecorder:
    """The uses of credentials that one manager has seen. It is shared by the permission gate and the `people` actor."""

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._usage = CredentialUsage()
        self._root = b""
        """The root certificate under which the remembered uses were seen."""
        self._has_unstored = trio.Event()

    def record_use(self, user: User, peer: Peer) -> None:
        """Remember that an authenticated user has sent a request just now."""
        if not peer.credential:
            return
        self._forget_retired_root()
        now = self._manager.clock.now()
        use = CredentialUse(user.name, peer.credential, now, Instant(peer.valid_from), Instant(peer.expires_at))
        self._usage.add(use)
        if needs_storing(user, use):
            self._has_unstored.set()

    def list_uses(self) -> tuple[CredentialUse, ...]:
        """Return the last use of each credential on this manager."""
        self._forget_retired_root()
        self._usage.retain_users(self._get_users())
        return self._usage.list_uses()

    async def gather_uses(self) -> list[CredentialUse]:
        """Return the uses that this manager and all other connected managers remember."""
        uses = list(self.list_uses())

        async def fetch_uses(actor: Ref) -> None:
            with suppress(SwarmError):  # the manager is unreachable, or older
                remembered = await actor.ask(GetCredentialUses(), timeout_s=GATHER_TIMEOUT_S)
                uses.extend(remembered)

        async with trio.open_nursery() as nursery:
            for actor in self._manager.node.list_manager_actors("people"):
                nursery.start_soon(fetch_uses, actor)
        return uses

    async def store_uses_forever(self) -> None:
        """Send the uses that need storing to the leader, at most once every `STORE_DELAY_S`."""
        while True:
            await self._has_unstored.wait()
            await trio.sleep(STORE_DELAY_S)
            self._has_unstored = trio.Event()
            uses = select_uses_to_store(self._get_users(), self.list_uses())
            if len(uses) > STORED_USES_MAX:
                self._has_unstored.set()
            if not uses:
                continue
            try:
                request = RecordCredentialUses(uses[:STORED_USES_MAX])
                await self._manager.router.local("people").ask(request, timeout_s=STORE_TIMEOUT_S)
            except SwarmError as error:  # the uses stay in memory, and the next use of any of them tries again
                log.debug("could not store the last use of credentials: %s", error.text)

    def _get_users(self) -> tuple[User, ...]:
        cluster = self._manager.view().cluster
        return () if cluster is None else cluster.people

    def _forget_retired_root(self) -> None:
        """Forget all uses once the root has been replaced, or the logins that ended with it would be listed again."""
        cluster = self._manager.view().cluster
        if cluster is not None and cluster.root_certificate != self._root:
            self._root, self._usage = cluster.root_certificate, CredentialUsage()
