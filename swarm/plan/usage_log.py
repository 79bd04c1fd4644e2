"""Keeps one node's CPU and memory usage for a day, with one value per minute. Pure.

The log is a ring buffer with one slot per hour, and each slot is stored as one small file. An hour is dropped only when
another hour needs its slot, so a temporarily wrong clock affects only the slots that were written in that time.
"""

from __future__ import annotations

import zlib
from array import array
from collections.abc import Collection, Iterable, Sequence
from math import isnan, nan

import msgpack
from attrs import define, field

from swarm.model.usage import (
    HISTORY_DURATION_S,
    HISTORY_STEP_S,
    SERVICES_MAX,
    MachineUsage,
    ServiceUsage,
    StepRange,
    UsageSeries,
)

MINUTES_PER_HOUR = 60
SLOT_COUNT = HISTORY_DURATION_S // 3600 + 1
"""The number of hours in the ring: a day, and the hour in progress."""
MACHINE = ""
"""The name of the whole machine's series. No service has this name."""

_EMPTY_HOUR = array("f", [nan]) * (2 * MINUTES_PER_HOUR)


@define
class _Hour:
    number: int
    """The number of hours since the Unix epoch."""
    series: dict[str, array[float]] = field(factory=dict)
    """For each name, 60 per-minute CPU values in cores, followed by 60 memory values in bytes. NaN means no sample."""
    is_partial: bool = False


class UsageLog:
    """A day of one node's usage. A minute has the average of its CPU samples, and the highest of its memory samples."""

    def __init__(self, files: Iterable[bytes] = ()) -> None:
        """Restore the log from the results of `encode_slot`. A damaged file is skipped."""
        self._hours = {hour.number % SLOT_COUNT: hour for data in files if (hour := _decode_hour(data))}
        self._minute = -1
        self._sample_count = 0
        self._cpu_sums: dict[str, float] = {}

    def record(self, now: float, machine: MachineUsage, services: Sequence[ServiceUsage]) -> int:
        """Add a sample, and return the slot that has changed.

        Once an hour has `SERVICES_MAX` services, further ones are not recorded, so `services` should list the most
        important first.
        """
        minute = int(now // HISTORY_STEP_S)
        if minute != self._minute:
            self._minute, self._sample_count, self._cpu_sums = minute, 0, {}
        self._sample_count += 1
        number, index = divmod(minute, MINUTES_PER_HOUR)
        hour = self._hours[number % SLOT_COUNT] = self._find_hour(number) or _Hour(number)
        for usage in (ServiceUsage(MACHINE, cpus=machine.cpus, memory_bytes=machine.memory_bytes), *services):
            if usage.name not in hour.series:
                if len(hour.series) > SERVICES_MAX:
                    hour.is_partial = True
                    continue
                hour.series[usage.name] = _EMPTY_HOUR[:]
            values = hour.series[usage.name]
            if not values[MINUTES_PER_HOUR + index] >= usage.memory_bytes:  # the comparison is false for NaN
                values[MINUTES_PER_HOUR + index] = usage.memory_bytes
            self._cpu_sums[usage.name] = self._cpu_sums.get(usage.name, 0.0) + usage.cpus
        # A service counts as idle in samples that omit it, so a service that moves is not counted on both nodes.
        for name, total in self._cpu_sums.items():
            hour.series[name][index] = total / self._sample_count
        return number % SLOT_COUNT

    def select_services(self, steps: StepRange, wanted: Collection[str]) -> tuple[list[str], bool]:
        """Return the services to report for a range, and whether others may be missing.

        These are the `wanted` ones, or else all. If there are too many, those that were recorded last are preferred.
        """
        hours = [hour for number in reversed(_list_hours(steps)) if (hour := self._find_hour(number))]
        recorded = dict.fromkeys(name for hour in hours for name in hour.series if name != MACHINE)
        names = [name for name in recorded if not wanted or name in wanted]
        has_lost_some = any(
            hour.is_partial and (not wanted or any(name not in hour.series for name in wanted)) for hour in hours
        )
        return names[:SERVICES_MAX], has_lost_some or len(names) > SERVICES_MAX

    def read(self, name: str, steps: StepRange) -> UsageSeries | None:
        """Return the series of a service or of `MACHINE`, or None if it has no sample in the range."""
        cpus, memory = self._read_minutes(name, steps)
        machine_cpus, _ = self._read_minutes(MACHINE, steps)
        width = steps.step_s // HISTORY_STEP_S
        averages: list[float | None] = [None] * steps.count
        peaks: list[int | None] = [None] * steps.count
        for step in range(steps.count):
            measured = [minute for minute in range(step * width, (step + 1) * width) if not isnan(machine_cpus[minute])]
            if present := [minute for minute in measured if not isnan(cpus[minute])]:
                averages[step] = sum([cpus[minute] for minute in present]) / len(measured)
                peaks[step] = int(max([memory[minute] for minute in present]))
        return None if peaks.count(None) == steps.count else UsageSeries(name, averages, peaks)

    def encode_slot(self, slot: int) -> bytes:
        """Return the content of a slot's file. zlib provides the checksum."""
        hour = self._hours[slot]
        series = {name: values.tobytes() for name, values in hour.series.items()}
        return zlib.compress(msgpack.packb([hour.number, series, hour.is_partial]), level=1)

    def _find_hour(self, number: int) -> _Hour | None:
        hour = self._hours.get(number % SLOT_COUNT)
        return hour if hour is not None and hour.number == number else None

    def _read_minutes(self, name: str, steps: StepRange) -> tuple[array[float], array[float]]:
        """Return the cores and the memory of each minute, from the start of the range to at least its end."""
        cpus, memory = array("f"), array("f")
        for number in _list_hours(steps):
            hour = self._find_hour(number)
            values = _EMPTY_HOUR if hour is None else hour.series.get(name, _EMPTY_HOUR)
            cpus += values[:MINUTES_PER_HOUR]
            memory += values[MINUTES_PER_HOUR:]
        skipped = steps.start // HISTORY_STEP_S % MINUTES_PER_HOUR
        return cpus[skipped:], memory[skipped:]


def is_valid_range(steps: StepRange) -> bool:
    """Return True if the steps are whole minutes. Rounding to whole steps can make a day's range up to three days long."""
    is_aligned = steps.step_s > 0 and steps.step_s % HISTORY_STEP_S == steps.start % HISTORY_STEP_S == 0
    return is_aligned and 0 <= steps.count * steps.step_s <= 3 * HISTORY_DURATION_S


def _list_hours(steps: StepRange) -> range:
    return range(steps.start // 3600, (steps.start + steps.count * steps.step_s - 1) // 3600 + 1)


def _decode_hour(data: bytes) -> _Hour | None:
    try:
        number, series, is_partial = msgpack.unpackb(zlib.decompress(data))
        hour = _Hour(int(number), {name: array("f", values) for name, values in series.items()}, is_partial)
    except (zlib.error, ValueError, TypeError, AttributeError):
        return None
    return hour if all(len(values) == len(_EMPTY_HOUR) for values in hour.series.values()) else None
