"""Restarts the nodes of a cluster one at a time, for an upgrade or a reboot, and stops at the first failure.

`plan/servers/rolling.py` has the rules. This module gathers fresh facts for them, and waits. It remembers nothing between
runs: a second run finds the node that the first one left absent, and the quorum rule makes it wait for that node. The
caller tells it which nodes an unfinished run has spared, so that repeating a command cannot spread a failure.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

import trio
from attrs import field

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.servers.machines import read_state_with_shutdowns
from swarm.commands.servers.members import Cluster, Member, read_status
from swarm.commands.servers.session import Step, StepFailed
from swarm.commands.servers.unlocking import Unlocker
from swarm.model.errors import SwarmError
from swarm.plan.servers.cluster_state import ServiceState, describe_transfers, has_running_release
from swarm.plan.servers.rolling import (
    NO_LEADER,
    describe_services,
    find_quorum_obstacle,
    find_return_obstacle,
    find_service_obstacle,
    list_degraded_services,
    list_needed_voters,
    order_nodes,
)

POLL_INTERVAL_S = 1.0
RETURN_TIMEOUT_S = 180.0
QUORUM_TIMEOUT_S = 120.0
ELECTION_TIMEOUT_S = 30.0
"""Seconds after which managers without a leader are not about to elect one."""
SERVICES_TIMEOUT_S = 600.0
SERVICES_STEADY_S = 5.0
"""Seconds for which the services must stay ready. A node that has just returned may not have reported its tasks yet."""
BROKEN_AFTER_S = 60.0
"""Seconds after which a service that is not ready counts as broken. It may be recovering from an interrupted run."""
RELEASE_TIMEOUT_S = 300.0
"""Seconds to wait for releases and updates. They survive a restart, so one that is stuck holds nothing up after that."""
TRANSFER_TIMEOUT_S = 1800.0
"""Seconds to wait for the moves, restores and backups of a node, which its restart would interrupt."""
REORDERS_MAX = 3
"""The number of times that another node may become the next one before a restart, as it does when the leader changes."""

FIND_RESTIC = Step(
    "looking for running backups",
    """for shell in $(grep -hs '^[0-9]* (restic) ' /proc/[0-9]*/stat | cut -d ' ' -f 4); do
    ! grep -qs "^PPid:[[:space:]]*$1\\$" "/proc/$shell/status" || exit 0
done
exit 1
""",
)
"""Argument: the PID of a daemon of release 0.3 or earlier, which does not report its work. It runs restic under a shell."""

_SERVICES_TITLE = "waiting for services"
_SEE_SERVICE = "see `swarm svc why SERVICE`"
_SEE_LIST = "run `swarm svc ls` on a manager"

MemberAction = Callable[[Member], Awaitable[None]]


@frozen
class Restart:
    """How a command restarts one node."""

    restart: Callable[[Member, bytes], Awaitable[None]] = field(repr=False)
    """Returns once the old daemon is gone. It also gets the unlock key, which is empty if the node needs none."""
    remedy: str
    """What the user can do after a failure."""
    prepare: MemberAction | None = None
    """Runs first. It may take long, so the transfers and the quorum are checked again afterward."""
    finish: MemberAction | None = None
    """Runs when the node has returned, before the wait for the services."""
    done: MemberAction | None = None
    """Runs when the services are ready again."""
    excused: Collection[str] = ()
    """The names of the services that are not expected to be ready again."""
    return_timeout_s: float = RETURN_TIMEOUT_S
    is_repair: bool = False
    """Whether this is an undo, which must proceed even without a leader or while work is stuck."""
    ignored_services: Collection[str] = ()
    """The names that the user has passed to `--ignore-service`."""
    spared_ids: Collection[str] = ()
    """The nodes that an unfinished run has not reached. They do not restart while a service is unhealthy."""


async def roll(cluster: Cluster, members: Sequence[Member], restart: Restart) -> None:
    """Restart the members, which the caller has claimed. A failure says which nodes are done, and which are not."""
    loop = _Loop(cluster, members, restart)
    try:
        await loop.run()
    except SwarmError as failure:
        hint = "; ".join(filter(None, (failure.details.get("hint", ""), restart.remedy)))
        raise SwarmError(failure.code, f"{failure.text}\n{loop.describe_progress()}", {"hint": hint}) from None


async def wait_for_return(cluster: Cluster, member: Member, timeout_s: float, unlocker: Unlocker) -> None:
    """Wait until a member's daemon is ready and has caught up, and unlock it if necessary."""

    async def find_obstacle() -> str:
        status = await read_status(member)
        if status is not None and status.is_locked:
            await unlocker.unlock(member)
        if status is None or not status.is_ready:
            return find_return_obstacle(None, member.node_id, status)
        state = await cluster.read_state()
        return find_return_obstacle(state, member.node_id, await read_status(member) if member.is_manager else status)

    member.server.show("waiting for the node")
    if obstacle := await wait_until_clear(member, "waiting for the node", find_obstacle, timeout_s):
        remedy = "see `journalctl -u swarm` on the server"
        raise StepFailed(member.server, f"waiting for node {member.name}", "", remedy, obstacle)


async def list_backup_work(member: Member) -> list[str]:
    """Describe the backup operations that a member's daemon is running, such as the download of a restore or a prune."""
    if (status := await read_status(member)) is None:
        return []
    if status.backup_operations is not None:
        return [f"the backup operation {kind}" for kind in status.backup_operations]
    result = await member.server.attempt(FIND_RESTIC, str(status.pid))
    return [] if result.exit_code else ["a backup or restore"]


async def wait_until_clear(
    member: Member, title: str, find_obstacle: Callable[[], Awaitable[str]], timeout_s: float, steady_s: float = 0.0
) -> str:
    """Wait until there has been no obstacle for `steady_s`. Return the one that remains at the timeout, if any."""
    began_at, clear_since = trio.current_time(), None
    while True:
        obstacle, now = await find_obstacle(), trio.current_time()
        if obstacle:
            clear_since = None
            if now - began_at >= timeout_s:
                return obstacle
        else:
            clear_since = now if clear_since is None else clear_since
            if now - clear_since >= steady_s:
                return ""
        member.server.show(f"{title}: {obstacle}" if obstacle else title)
        await trio.sleep(POLL_INTERVAL_S)


class _Loop:
    def __init__(self, cluster: Cluster, members: Sequence[Member], restart: Restart) -> None:
        self._cluster = cluster
        self._restart = restart
        self._unlocker = Unlocker(cluster)
        self._pending = list(members)
        self._current: Member | None = None
        self._restarted: list[Member] = []
        self._reorders = 0
        self._unconfirmed: list[Member] = []
        """The restarted members that could not return yet, because the managers had no leader."""
        self._given_up: set[str] = set()
        """The stuck work that has been waited for once."""
        self._services = ServiceChecks(cluster, restart)

    def describe_progress(self) -> str:
        groups = {
            "restarted": self._restarted,
            "stopped at": [self._current] if self._current else [],
            "not begun": [member for member in self._pending if member is not self._current],
        }
        return "; ".join(f"{label}: {', '.join(it.name for it in group)}" for label, group in groups.items() if group)

    async def run(self) -> None:
        while self._pending:
            member, is_serving = await self._choose_next()
            if is_serving is None:
                await self._restart_without_leader(member)
            else:
                await self._restart_member(member, is_serving)
        await self._confirm_returns()

    async def _choose_next(self) -> tuple[Member, bool | None]:
        """Return the next member, and whether it is serving. That is None in a repair of a cluster without a leader."""
        began_at = trio.current_time()
        while True:
            if (state := await self._cluster.read_state()) is not None:
                nodes = order_nodes(state, [member.node_id for member in self._pending], self._restart.spared_ids)
                member = (self._cluster.find_member(nodes[0].id) if nodes else None) or self._pending[0]
                return member, bool(nodes) and not nodes[0].is_absent
            member, waited_s = min(self._pending, key=lambda it: not it.is_manager), trio.current_time() - began_at
            if self._restart.is_repair:
                for candidate in self._pending:
                    if (status := await read_status(candidate)) is None or status.is_locked:
                        return candidate, None
            await self._unlocker.unlock_all()
            if self._restart.is_repair and waited_s >= ELECTION_TIMEOUT_S:
                return member, None
            if waited_s >= QUORUM_TIMEOUT_S:
                raise StepFailed(
                    member.server, "checking the quorum", "", "run `swarm status` on the managers", NO_LEADER
                )
            member.server.show(f"waiting for a quorum: {NO_LEADER}")
            await trio.sleep(POLL_INTERVAL_S)

    async def _restart_without_leader(self, member: Member) -> None:
        self._current = member
        await self._restart.restart(member, await self._fetch_key(member))
        self._unconfirmed.append(member)
        self._record_restart(member)

    async def _restart_member(self, member: Member, is_serving: bool) -> None:
        """Restart a member, unless it is no longer the next one when the waits before its restart are over."""
        restart, services = self._restart, tuple[ServiceState, ...]()
        member.server.show("checking the cluster before the restart")
        if is_serving:
            await self._confirm_returns()
            await self._wait_for_releases(member)
            await self._wait_for_transfers(member)
            services = await self._services.wait_before_restart(member, is_first=not self._restarted)
        key = await self._fetch_key(member)
        if self._reorders < REORDERS_MAX and await self._choose_next() != (member, is_serving):
            self._reorders += 1
            member.server.show("waiting for its turn")
            return
        member.server.show("checking the quorum")
        await self._wait_for_quorum(member)
        self._current = member
        if restart.prepare is not None:
            await restart.prepare(member)
            if is_serving and not restart.is_repair:
                await self._wait_for_transfers(member)
            await self._wait_for_quorum(member)
        await restart.restart(member, key)
        await wait_for_return(self._cluster, member, restart.return_timeout_s, self._unlocker)
        if restart.finish is not None:
            await restart.finish(member)
        await self._services.wait_after_restart(member, services)
        if restart.done is not None:
            await restart.done(member)
        self._record_restart(member)
        member.server.show("ready")

    def _record_restart(self, member: Member) -> None:
        self._pending.remove(member)
        self._restarted.append(member)
        self._reorders = 0
        self._current = None

    async def _confirm_returns(self) -> None:
        """Wait for the restarted members that have not been seen to return, or that have failed since."""
        state = await self._cluster.read_state() if self._restarted else None
        for member in self._restarted:
            node = state.find_node(member.node_id) if state is not None else None
            if member in self._unconfirmed or node is None or not node.is_ready:
                await wait_for_return(self._cluster, member, self._restart.return_timeout_s, self._unlocker)
                member.server.show("ready")
        self._unconfirmed.clear()

    async def _fetch_key(self, member: Member) -> bytes:
        if not member.is_manager:
            return b""
        await (self._unlocker.fetch_key() if self._restart.is_repair else self._unlocker.require_key(member))
        return self._unlocker.key

    async def _wait_for_quorum(self, member: Member) -> None:
        async def find_obstacle() -> str:
            if (state := await self._cluster.read_state()) is not None:
                state = await read_state_with_shutdowns(self._cluster, state, list_needed_voters(state, member.node_id))
            obstacle = NO_LEADER if state is None else find_quorum_obstacle(state, member.node_id)
            if obstacle:
                await self._unlocker.unlock_all()
            return obstacle

        if obstacle := await wait_until_clear(member, "waiting for a quorum", find_obstacle, QUORUM_TIMEOUT_S):
            remedy = "wait for that manager, or repair or remove it"
            raise StepFailed(member.server, "checking the quorum", "", remedy, obstacle)

    async def _wait_for_releases(self, member: Member) -> None:
        if releases := await wait_until_clear(
            member, "waiting", partial(self._describe_work, self._list_releases), RELEASE_TIMEOUT_S
        ):
            output.warn([f"no longer waiting for {releases}, which a restart does not interrupt"])
            self._given_up.update(await self._list_releases())

    async def _wait_for_transfers(self, member: Member) -> None:
        """Wait for the work that the member's restart would interrupt."""
        timeout_s = BROKEN_AFTER_S if self._restart.is_repair else TRANSFER_TIMEOUT_S
        find_obstacle = partial(self._describe_work, partial(self._list_transfers, member))
        if transfers := await wait_until_clear(member, "waiting", find_obstacle, timeout_s):
            if not self._restart.is_repair:
                remedy = "wait for it or cancel it (`swarm volume ls`)"
                raise StepFailed(member.server, "waiting for running work", "", remedy, f"{transfers} has not ended")
            output.warn([f"restarting {member.name} may interrupt {transfers}"])

    async def _describe_work(self, list_work: Callable[[], Awaitable[list[str]]]) -> str:
        return ", ".join(work for work in await list_work() if work not in self._given_up)

    async def _list_releases(self) -> list[str]:
        ask = self._cluster.ask
        stacks = await ask(lambda stacks: [stack["name"] for stack in stacks], "stack", "ls") or []
        names = [name for name in stacks if await ask(has_running_release, "stack", "history", name)]
        updates = [service.name for service in await self._cluster.read_services() or () if service.is_updating]
        return [f"the release of stack {name}" for name in names] + [f"the update of service {it}" for it in updates]

    async def _list_transfers(self, member: Member) -> list[str]:
        transfers = await self._cluster.ask(lambda it: list(describe_transfers(it, member.node_id)), "volume", "ls")
        if transfers is None:
            await self._cluster.read_state()  # Choose another observer for the next attempt.
            return ["a request to list the volumes"]
        return transfers or await list_backup_work(member)


class ServiceChecks:
    """Waits for the services before and after each restart of a run, and raises `StepFailed` if the run must stop."""

    def __init__(self, cluster: Cluster, restart: Restart) -> None:
        self._cluster = cluster
        self._restart = restart
        self._baseline: tuple[ServiceState, ...] | None = None
        """The services before the run's first restart. In a repair, before its latest one."""
        self._latest: tuple[ServiceState, ...] = ()
        """The services at the last poll, without the ignored and the excused ones."""
        self._unchecked_names = set(restart.ignored_services)

    async def wait_before_restart(self, member: Member, *, is_first: bool) -> tuple[ServiceState, ...]:
        """Wait until the services allow the member's restart, and return the state to which they must return."""
        if member.node_id in self._restart.spared_ids:
            await self.require_health(member)
        elif self._baseline is None or is_first or self._restart.is_repair:
            await self._measure_baseline(member)
        else:
            await self.require_health(member, self._baseline)
        return self._latest

    async def require_health(self, member: Member, baseline: Sequence[ServiceState] = ()) -> None:
        """Wait until every service is healthy, or no more broken than in the baseline."""

        def advise() -> str:
            flags = " ".join(f"--ignore-service {it.name}" for it in list_degraded_services(baseline, self._latest))
            suspect = "the new program is" if self._restart.is_repair else "the earlier restarts are not"
            return f"{_SEE_SERVICE}; if {suspect} the cause, add `{flags}`" if flags else _SEE_LIST

        if obstacle := await self._wait_for_health(member, baseline, BROKEN_AFTER_S):
            output.note(f"still waiting, because {obstacle}: {advise()}")
            if obstacle := await self._wait_for_health(member, baseline, SERVICES_TIMEOUT_S - BROKEN_AFTER_S):
                raise StepFailed(member.server, _SERVICES_TITLE, "", advise(), obstacle)

    async def wait_after_restart(self, member: Member, before: Sequence[ServiceState]) -> None:
        """Wait until the services have as many ready tasks as before the member's restart."""

        async def find_obstacle() -> str:
            return find_service_obstacle(before, self._latest) if await self._poll() else NO_LEADER

        if self._restart.is_repair and not all(service.is_healthy for service in before):
            # A broken service may go on losing tasks on the nodes that the repair has yet to reach.
            await wait_until_clear(member, _SERVICES_TITLE, find_obstacle, BROKEN_AFTER_S, SERVICES_STEADY_S)
            before = [service for service in before if service.is_healthy]
        if before and (
            obstacle := await wait_until_clear(
                member, _SERVICES_TITLE, find_obstacle, SERVICES_TIMEOUT_S, SERVICES_STEADY_S
            )
        ):
            raise StepFailed(member.server, _SERVICES_TITLE, "", _SEE_SERVICE, obstacle)

    async def _measure_baseline(self, member: Member) -> None:
        """Give services that are not ready some time, and then accept them as they are."""
        known = self._baseline or ()
        obstacle = await self._wait_for_health(member, known, BROKEN_AFTER_S)
        if obstacle and not self._restart.is_repair and not await self._poll():
            raise StepFailed(member.server, "listing the services", "", _SEE_LIST, NO_LEADER)
        output.warn(
            f"service {it.name} was not ready before the restart; see `swarm svc why {it.name}`"
            for it in list_degraded_services(known, self._latest)
        )
        self._baseline = self._latest

    async def _wait_for_health(self, member: Member, baseline: Sequence[ServiceState], timeout_s: float) -> str:
        async def find_obstacle() -> str:
            if not await self._poll():
                return NO_LEADER
            return describe_services(list_degraded_services(baseline, self._latest))

        return await wait_until_clear(member, _SERVICES_TITLE, find_obstacle, timeout_s)

    async def _poll(self) -> bool:
        """Update `_latest`, and return whether a manager has answered."""
        services = await self._cluster.read_services()
        if services is None and await self._cluster.read_state() is not None:
            services = await self._cluster.read_services()
        skipped = {*self._restart.ignored_services, *self._restart.excused}
        self._latest = tuple(service for service in services or () if service.name not in skipped)
        if services is None:
            return False
        unknown = sorted(self._unchecked_names - {service.name for service in services})
        output.warn(f"--ignore-service {name} has no effect: no such service is waited for" for name in unknown)
        self._unchecked_names.clear()
        return True
