"""Takes one node through its reboot, as the hooks of the rolling loop.

Without `--drain`, the node is paused only while tasks leave it. It gets its availability back before it goes down, so
that its services return even if the client does not.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import trio

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import ExitCode
from swarm.commands.servers.machines import MARKER, probe_if_possible, probe_machine, read_machine
from swarm.commands.servers.members import Cluster, Member
from swarm.commands.servers.rolling import BROKEN_AFTER_S, POLL_INTERVAL_S, QUORUM_TIMEOUT_S, wait_until_clear
from swarm.commands.servers.session import ConnectionLost, Step, StepFailed
from swarm.model.errors import SwarmError
from swarm.plan.servers.reboot_effects import (
    DrainForecast,
    RebootEffects,
    RebootPolicy,
    TaskFacts,
    format_member_remedy,
    list_failover_volumes,
    list_loss_obstacles,
    list_member_obstacles,
    list_stranded_services,
    list_unfinished_departures,
    list_unfinished_returns,
    parse_drain_forecast,
    parse_tasks,
    predict_effects,
)
from swarm.plan.servers.reboot_progress import (
    REBOOTED_LABEL,
    NodeSettings,
    build_mark,
    format_rebooted,
    parse_node_settings,
)
from swarm.plan.servers.rolling import NO_LEADER, describe_quorum_gap
from swarm.plan.volumes.reboots import REBOOT_LABEL

T = TypeVar("T")

LOGIN_INTERVAL_S = 3.0
"""Seconds between attempts to log in to a machine that is rebooting."""

SET_MARKER = Step("preparing the reboot", f": >{MARKER}")
REBOOT = Step(
    "rebooting",
    f'[ ! -e {MARKER} ] || [ "$(systemctl is-system-running)" = stopping ] || timeout 100 systemctl reboot',
    "find out why `systemctl reboot` fails on the server",
)
UPDATE_NODE = Step("updating the node", 'timeout 100 swarm node update "$@"', "run `swarm status` on the managers")
DRAIN = Step("draining the node", 'swarm node drain "$@" 2>&1', "see `swarm node drain --plan`, or raise --timeout")


@frozen
class RebootOptions:
    """The flags of `swarm node reboot`."""

    drains: bool
    waits_for_jobs: bool
    timeout_s: float


@frozen
class Forecast:
    """The effects of one node's reboot, and the losses that forbid it, each with its remedy."""

    effects: RebootEffects
    obstacles: Sequence[tuple[str, str]]
    policy: RebootPolicy


class Rebooter:
    """Performs the steps of each node's reboot. `run` identifies the selection of nodes (`name_run`)."""

    def __init__(
        self, cluster: Cluster, options: RebootOptions, run: str, ignored_services: Sequence[str] = ()
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._run = run
        self._ignored_services = tuple(ignored_services)
        self._announced: Member | None = None
        """The member that has been marked, but not yet told to reboot."""
        self.ended_services: set[str] = set()
        """The services that have lost a task for good, as the user was told."""

    async def read_settings(self) -> dict[str, NodeSettings]:
        return await self._ask(parse_node_settings, "node", "ls")

    async def predict(self, member: Member) -> Forecast:
        """Return what the member's reboot would do now."""
        settings, tasks = await self.read_settings(), await self._read_tasks()
        state, node_id = await self._cluster.require_state(), member.node_id
        policy = RebootPolicy(
            drains=self._options.drains,
            availability=settings[node_id].chosen_availability,
            is_supported=all(settings[node.id].knows_planned_reboots for node in state.nodes if node.is_manager),
            loses_quorum=bool(describe_quorum_gap(state, [node_id])),
            ignored_services=self._ignored_services,
        )
        local = [task for task in tasks if task.node_id == node_id]
        drain = await self._ask(parse_drain_forecast, "node", "drain", "--plan", node_id) if local else DrainForecast()
        failover_volumes = []
        if not policy.is_supported:
            failover_volumes = await self._ask(lambda views: list_failover_volumes(views, node_id), "volume", "ls")
        obstacles = list_loss_obstacles(member.name, local, drain, failover_volumes, policy)
        return Forecast(predict_effects(tasks, node_id, drain, policy), obstacles, policy)

    async def prepare(self, member: Member) -> None:
        """Announce the reboot, and wait until everything that can leave the node has left."""
        forecast = await self.predict(member)
        for text, remedy in forecast.obstacles:  # They have appeared since the run began.
            raise StepFailed(member.server, SET_MARKER.title, "", remedy, text)
        effects, options = forecast.effects, self._options
        if effects.member_waits:
            await self._wait_for_members(member, options.timeout_s)
        self.ended_services.update(effects.ended)
        await member.server.run(SET_MARKER)
        self._announced = member
        if options.drains:
            await self._mark(member, "drain")
            await self._drain(member)
        elif effects.moved or (effects.jobs and options.waits_for_jobs):
            await self._mark(member, "pause")
            await self._wait_for_departures(member, moves_tasks=forecast.policy.is_supported)
            await self._wait_for_replacements(member, effects.moved)
            left = await self._read_tasks("--node", member.node_id)
            stuck = [task.name for task in left if task.is_running and task.service in effects.moved]
            output.warn(f"{name} could not leave {member.name}, and stops for the reboot" for name in stuck)
        else:
            await self._mark(member, None)

    async def _wait_for_members(self, member: Member, timeout_s: float) -> None:
        """Wait until the replicated databases can do without the node."""
        policy, remedy = RebootPolicy(ignored_services=self._ignored_services), ""

        async def find_obstacle() -> str:
            nonlocal remedy
            drain = await self._ask(parse_drain_forecast, "node", "drain", "--plan", member.node_id)
            obstacles = list_member_obstacles(drain, policy)
            remedy = "; ".join(map(format_member_remedy, obstacles))
            return "; ".join(it.text for it in obstacles)

        title = "waiting for members"
        if obstacle := await wait_until_clear(member, title, find_obstacle, timeout_s):
            raise StepFailed(member.server, title, "", remedy, obstacle)

    async def _drain(self, member: Member) -> None:
        timeout_s = self._options.timeout_s
        flags = [f"--timeout={timeout_s:.0f}s", *(() if self._options.waits_for_jobs else ("--stop-pinned",))]
        step = Step(DRAIN.title, DRAIN.script, DRAIN.remedy, timeout_s + DRAIN.timeout_s)
        member.server.show(DRAIN.title)
        printed = await self._cluster.observer.server.run(step, member.node_id, *flags)
        for line in printed.splitlines():
            if line.startswith("warning:"):
                output.note(line)

    async def _wait_for_departures(self, member: Member, *, moves_tasks: bool) -> None:
        async def find_obstacle() -> str:
            local = await self._read_tasks("--all", "--node", member.node_id)
            waits_for_jobs = self._options.waits_for_jobs
            return ", ".join(list_unfinished_departures(local, moves_tasks=moves_tasks, waits_for_jobs=waits_for_jobs))

        title = "waiting for tasks to leave"
        if obstacle := await wait_until_clear(member, title, find_obstacle, self._options.timeout_s):
            remedy = "see `swarm svc why SERVICE`; to wait longer, raise --timeout; to interrupt jobs, add --stop-jobs"
            raise StepFailed(member.server, title, "", remedy, obstacle)

    async def _wait_for_replacements(self, member: Member, services: Sequence[str]) -> None:
        """Fail if the reboot would take down one of the services, which the user was told would move."""

        async def find_obstacle() -> str:
            names = list_stranded_services(await self._read_tasks(), member.node_id, services)
            return ", ".join(f"service {name} runs on no other node" for name in names)

        title = "waiting for replacements"
        if obstacle := await wait_until_clear(member, title, find_obstacle, BROKEN_AFTER_S):
            remedy = "see `swarm svc why SERVICE`; if the service may be down, scale it to 0 for the reboot"
            raise StepFailed(member.server, title, "", remedy, obstacle)

    async def reboot(self, member: Member, unlock_key: bytes) -> None:
        """Reboot the machine, and wait until it has booted."""
        await self._mark(member, "drain" if self._options.drains else None)
        # The mark keeps the leader from stopping another member, so this check stays valid.
        if any(task.is_member for task in await self._read_tasks("--node", member.node_id)):
            await self._wait_for_members(member, BROKEN_AFTER_S)
        self._announced = None  # From here on, the machine may be going down even if the step seems to fail.
        try:
            result = await member.server.attempt(REBOOT)
            machine = await probe_if_possible(member.server) if result.exit_code else None
        except ConnectionLost:
            await self.wait_for_boot(member, is_sent=False)
            return
        if machine is not None and machine.has_marker and not machine.is_stopping:
            self._announced = member
            raise StepFailed(member.server, REBOOT.title, result.stderr, REBOOT.remedy)
        await self.wait_for_boot(member)

    async def wait_for_boot(self, member: Member, *, is_sent: bool = True) -> None:
        """Wait until the machine's marker is gone. Unless `is_sent`, the request to reboot may not have reached it."""
        server, deadline = member.server, trio.current_time() + self._options.timeout_s
        while True:
            obstacle, details = "it is still shutting down", ""
            try:
                if (machine := await probe_if_possible(server)) is not None and not machine.has_marker:
                    return
                if not is_sent:
                    is_sent = not (await server.attempt(REBOOT)).exit_code
            except ConnectionLost as failure:
                obstacle, details = "it accepts no SSH login", failure.output
            if trio.current_time() >= deadline:
                remedy = f"check the machine's console; its data waits for it, unless you run `swarm node fence {member.node_id}`"
                cause = f"{member.name} has not returned after {self._options.timeout_s:.0f} s: {obstacle}"
                raise StepFailed(server, "waiting for the machine", details, remedy, cause)
            server.show(f"waiting for the machine: {obstacle}")
            await trio.sleep(LOGIN_INTERVAL_S)

    async def restore_availability(self, member: Member) -> None:
        """Give the node the availability that the user had chosen. The mark stays."""
        node = (await self.read_settings())[member.node_id]
        if node.mark is not None and node.chosen_availability != node.availability:
            await self._write_mark(member, node, None, node.mark.at)

    async def complete(self, member: Member) -> None:
        """Wait until the tasks with data on the node run there again, and record that the node is done."""
        mark = (await self.read_settings())[member.node_id].mark

        async def find_obstacle() -> str:
            history = await self._read_tasks("--all", "--node", member.node_id)
            return ", ".join(list_unfinished_returns(await self._read_tasks(), history, member.node_id, since))

        title, since = "waiting for services", 0 if mark is None else mark.at
        if mark and (obstacle := await wait_until_clear(member, title, find_obstacle, self._options.timeout_s)):
            # Ending the wait would remove the mark that keeps the task with its data.
            remedy = (
                "see `swarm svc why SERVICE`; a task that is tied to this node must start, even with --ignore-service"
            )
            raise StepFailed(member.server, title, "", remedy, obstacle)
        rebooted = format_rebooted(self._run, (await probe_machine(member.server)).now)
        await self._update_node(member, lambda node: [f"--label-add={REBOOTED_LABEL}={rebooted}", *_unmark(node)])

    async def call_off(self) -> None:
        """Undo the preparation of a node that has not been told to reboot, if the cluster still answers."""
        if (member := self._announced) is None:
            return
        output.note(f"calling off the reboot of {member.name}")
        try:
            machine = await read_machine(member)
            if machine is not None and machine.has_marker and not machine.is_stopping:
                await self._update_node(member, _unmark)
            else:  # Something else may be rebooting the machine, and the mark keeps its data from being given up.
                await self.restore_availability(member)
        except SwarmError:
            output.warn([f"{member.name} may still be paused or drained for its reboot; see `swarm node ls`"])

    async def _mark(self, member: Member, availability: str | None) -> None:
        now = (await probe_machine(member.server)).now
        await self._write_mark(member, (await self.read_settings())[member.node_id], availability, now)

    async def _write_mark(self, member: Member, node: NodeSettings, availability: str | None, at: int) -> None:
        mark = build_mark(node, availability, at)
        flags = [f"--label-add={REBOOT_LABEL}={mark}", *_change_availability(node, mark.imposed)]
        await self._update_node(member, lambda _: flags)

    async def _update_node(self, member: Member, build_flags: Callable[[NodeSettings], list[str]]) -> None:
        async def attempt() -> bool | None:
            flags = build_flags((await self.read_settings())[member.node_id])
            server = self._cluster.observer.server
            result = await server.attempt(UPDATE_NODE, member.node_id, *flags) if flags else None
            if result is None or result.exit_code == ExitCode.DONE:
                return True
            if result.exit_code != ExitCode.UNREACHABLE:
                raise StepFailed(server, UPDATE_NODE.title, result.stderr, UPDATE_NODE.remedy)
            return None

        await self._retry(UPDATE_NODE.title, attempt)

    async def _read_tasks(self, *filters: str) -> tuple[TaskFacts, ...]:
        services: list[Any] = await self._ask(list, "svc", "ls")
        return await self._ask(lambda tasks: parse_tasks(services, tasks), "task", "ls", *filters)

    async def _ask(self, parse: Callable[[Any], T], *arguments: str) -> T:
        return await self._retry(f"running `swarm {' '.join(arguments)}`", lambda: self._cluster.ask(parse, *arguments))

    async def _retry(self, title: str, attempt: Callable[[], Awaitable[T | None]]) -> T:
        """Repeat a request to the observer until it has a result. An election or a lost connection may interrupt it."""
        deadline = trio.current_time() + QUORUM_TIMEOUT_S
        while True:
            with suppress(ConnectionLost):
                if (result := await attempt()) is not None:
                    return result
            if trio.current_time() >= deadline:
                raise StepFailed(self._cluster.observer.server, title, "", UPDATE_NODE.remedy, NO_LEADER)
            await trio.sleep(POLL_INTERVAL_S)
            await self._cluster.read_state()  # Choose another observer if necessary.


def _change_availability(node: NodeSettings, availability: str) -> list[str]:
    return [] if availability == node.availability else [f"--availability={availability}"]


def _unmark(node: NodeSettings) -> list[str]:
    """Return the flags that remove a node's mark, and give it the availability that the user had chosen."""
    return (
        []
        if node.mark is None
        else [f"--label-rm={REBOOT_LABEL}", *_change_availability(node, node.chosen_availability)]
    )
