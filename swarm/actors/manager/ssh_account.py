"""Implements the `ssh_account` actor, which keeps the users' SSH keys in its manager's account without a shell.

Each manager follows its own store, so a new, promoted or returning manager needs no command. The keys stay while the
daemon is stopped. `role_states.py` removes them from a worker, and `lifecycle.py` from a node that leaves.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.users import SshAccountProblem
from swarm.plan.access.ssh_keys import list_accepted_keys
from swarm.ports.ssh_account import SshAccount, SshAccountError
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy
from swarm.runtime.turn import Turn
from swarm.wire.addresses import get_local_address, split_address
from swarm.wire.messages.users import CheckSshAccount

log = logging.getLogger(__name__)

STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.CLUSTER}))
STORE_WATCH_WINDOW = 64
READ_TIMEOUT_S = 5.0
RETRY_DELAY_S = 2.0
RETRY_DELAY_MAX_S = 60.0


class SshAccountKeeper(Actor):
    """The `ssh_account` actor."""

    def __init__(self, manager: ManagerContext, account: SshAccount) -> None:
        self._manager = manager
        self._account = account
        self._installed: Sequence[str] | None = None
        """The keys that the account is known to have, or None if they are unknown."""
        self._problem: SshAccountProblem | None = None
        self._is_store_current = False
        """Whether the store has caught up since the start. Until then, the account may have newer keys than the store."""
        complain = partial(log.error, "could not update the users' SSH keys, will retry: %s")
        retry = ReconcileRetryPolicy(SshAccountError, RETRY_DELAY_S, RETRY_DELAY_MAX_S, manager.entropy.uniform)
        self._reconciler = Reconciler(self, self._plan_operation, self._record_outcome, complain, retry)

    async def on_start(self) -> None:
        self.keep_subscribed(self._manager.store, STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW)
        self.job(self._wait_for_quorum)

    async def _wait_for_quorum(self) -> None:
        while True:
            with suppress(SwarmError):
                return await self._catch_up()
            await trio.sleep(RETRY_DELAY_S)

    async def _catch_up(self) -> None:
        """Wait until the store is current, and until the keys have been installed again or that has failed."""
        triggered = trio.Event()

        def reinstall() -> None:
            self._is_store_current, self._installed = True, None
            self._reconciler.trigger()
            triggered.set()

        await self._manager.store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        await self.call_in_turn(reinstall)
        await triggered.wait()
        await self._reconciler.wait_until_attempted()

    @handles(Committed)
    def handle_committed(self, _committed: Committed, _turn: Turn[None]) -> None:
        self._reconciler.trigger()

    @handles(CheckSshAccount)
    def check(self, _request: CheckSshAccount, turn: Turn[SshAccountProblem | None]) -> None:
        """Install the latest keys again, in case somebody has changed the account, and report any problem."""

        async def find_problem() -> SshAccountProblem | None:
            await self._catch_up()
            return await self._account.check_server() if self._installed else self._problem

        self.answer_in_job(turn, find_problem)

    def _plan_operation(self) -> Operation[Sequence[str]] | None:
        cluster = self._manager.view().cluster
        if cluster is None or not self._is_store_current:
            return None
        keys = list_accepted_keys(cluster.people)
        return None if keys == self._installed else partial(self._install, keys)

    async def _install(self, keys: Sequence[str]) -> Sequence[str]:
        if keys:
            await self._account.install_keys(keys, *split_address(get_local_address(self._manager.node.file.listen)))
        else:
            self._account.remove_keys()
        return keys

    def _record_outcome(self, outcome: Sequence[str] | SshAccountError) -> None:
        if isinstance(outcome, SshAccountError):
            self._installed, self._problem = None, outcome.problem
        else:
            self._installed, self._problem = outcome, None
