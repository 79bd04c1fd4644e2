"""Implements the `node-usage` actor, which samples the usage of this node's services and machine, and keeps a day of it.

Sampling and saving are separate jobs, and requests are answered from memory, so a full or hung disk affects only what
survives a restart. See docs/design/usage.md.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

import trio

from swarm.actors.agent.messages import MeasuredServices, MeasureServices
from swarm.actors.context import NodeContext
from swarm.model.specs import DiskSpace, MemorySpace
from swarm.model.usage import (
    HISTORY_SAMPLE_INTERVAL_S,
    HISTORY_STEP_S,
    SERVICES_MAX,
    MachineUsage,
    NodeHistory,
    NodeSample,
)
from swarm.plan.usage_log import MACHINE, SLOT_COUNT, UsageLog, is_valid_range
from swarm.runtime import Actor, ErrorCode, Ref, SwarmError, Turn, handles
from swarm.wire.messages.usage import ReadNodeHistory, ReadNodeSample

log = logging.getLogger("swarm.agent")

FIRST_SAMPLE_DELAY_S = 1.0
"""Seconds over which the first sample measures the machine's CPU usage."""
MEASURE_TIMEOUT_S = 5.0
"""The timeout in seconds for measuring the services. If it expires, the sample has only the machine's usage."""


class UsageRecorder(Actor):
    """The actor that serves `ReadNodeSample` and `ReadNodeHistory`. `get_disks` returns the last measurement of the disks."""

    def __init__(self, node: NodeContext, agent: Ref, get_disks: Callable[[], Sequence[DiskSpace]]) -> None:
        self._node = node
        self._agent = agent
        self._get_disks = get_disks
        self._log = UsageLog()
        self._latest = NodeSample(MachineUsage())
        self._has_sample = trio.Event()
        self._unsaved_slots: set[int] = set()

    async def on_start(self) -> None:
        self.job(self._record_samples)
        self.job(self._save_changes)

    async def _record_samples(self) -> None:
        ports = self._node.ports
        self._log = UsageLog(await ports.load_usage(self._node.state, range(SLOT_COUNT)))
        before, before_at = ports.measure_cpu_time(), trio.current_time()
        await trio.sleep(FIRST_SAMPLE_DELAY_S)
        while True:
            measured = await self._measure_services()
            memory = await ports.measure_memory() or MemorySpace(0, 0)
            cpu, at = ports.measure_cpu_time(), trio.current_time()
            machine = MachineUsage(
                min(max(0.0, cpu.busy_s - before.busy_s) / (at - before_at), float(cpu.core_count)),
                float(cpu.core_count),
                memory.size_bytes - memory.available_bytes,
                memory.size_bytes,
                tuple(sorted(self._get_disks(), key=lambda disk: disk.free_bytes / (disk.size_bytes or 1))),
            )
            before, before_at = cpu, at
            is_partial = measured.is_partial or len(measured.services) > SERVICES_MAX
            self._latest = NodeSample(machine, measured.services[:SERVICES_MAX], is_partial)
            self._unsaved_slots.add(self._log.record(self._node.clock.now(), machine, measured.services))
            self._has_sample.set()
            await trio.sleep(HISTORY_SAMPLE_INTERVAL_S)

    async def _measure_services(self) -> MeasuredServices:
        try:
            return await self._agent.ask(MeasureServices(), timeout_s=MEASURE_TIMEOUT_S)
        except SwarmError as error:
            log.debug("cannot measure the services: %s", error.text)
            return MeasuredServices(is_partial=True)

    async def _save_changes(self) -> None:
        while True:
            await trio.sleep(HISTORY_STEP_S)
            for slot in sorted(self._unsaved_slots):
                self._unsaved_slots.remove(slot)  # a sample that arrives during the write adds it again
                try:
                    await self._node.ports.save_usage(self._node.state, slot, self._log.encode_slot(slot))
                except SwarmError as error:  # the disk has an alert of its own
                    log.debug("cannot save the usage history: %s", error.text)
                    self._unsaved_slots.add(slot)
                    break

    @handles(ReadNodeSample)
    def read_sample(self, request: ReadNodeSample, turn: Turn[NodeSample]) -> None:
        self.answer_in_job(turn, self._read_sample)

    async def _read_sample(self) -> NodeSample:
        await self._has_sample.wait()
        return self._latest

    @handles(ReadNodeHistory)
    def read_history(self, request: ReadNodeHistory, turn: Turn[NodeHistory]) -> None:
        if not is_valid_range(request.steps):
            raise SwarmError(ErrorCode.INVALID, "the range must consist of whole minutes, and span about a day at most")
        self.answer_in_job(turn, self._read_history, request)

    async def _read_history(self, request: ReadNodeHistory) -> NodeHistory:
        await self._has_sample.wait()
        names, is_partial = self._log.select_services(request.steps, frozenset(request.services))
        services = []
        for name in names:
            await trio.lowlevel.checkpoint()  # a day's series takes about 2 ms, and there may be hundreds
            if series := self._log.read(name, request.steps):
                services.append(series)
        machine = None if request.services else self._log.read(MACHINE, request.steps)
        return NodeHistory(machine, tuple(services), is_partial)
