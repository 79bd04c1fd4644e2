"""Names the files in which a node keeps the output of removed tasks, and decides which to read and which to delete. Pure.

A file's name holds everything that is known about its task, so a directory listing is the whole catalog.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Iterable
from operator import attrgetter

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import NEVER, SHORT_ID_LENGTH, Instant, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.logs import KeptLogFilter, KeptLogList
from swarm.model.objects import Task
from swarm.model.specs import ServiceSpec
from swarm.plan.volumes.disk_room import DiskState

RETENTION_DAYS = 7
RETENTION_S = RETENTION_DAYS * 86400.0
BUDGET_BYTES_MAX = 1 << 30
BUDGET_DISK_RATIO_MAX = 0.05
FILES_MAX = 10_000
"""The maximum number of files, however small they are. It limits the size of the catalog and of the replies."""
TASK_BUDGET_RATIO_MAX = 1 / 8
"""The part of the budget that one task's output may take."""
LABEL_ID_LENGTH = 8
"""The length of the ID prefix in a task's label. A shorter prefix would match some of the thousands of tasks by chance."""
_STACK_PATTERN = re.compile(r"[\w.-]{0,63}", re.ASCII)
_FILE_NAME_PATTERN = re.compile(
    r"([\w-]+)\.(\d+)-(\d+)\.(\d*)\.(\d+)\.([\w-]+)\.([\w-]+)\.([\w.-]*)\.(log\.gz|deleted)", re.ASCII
)


@frozen
class LogOwner:
    """The task attributes that select and label its output after the task has been deleted from the store."""

    task_id: TaskId
    service_id: ServiceId
    service_name: str
    slot: str
    """The slot number, or an empty string for a task that is named after its node."""
    run: int = 0
    """The number of the job run, or 0."""
    stack: str = ""


@frozen
class KeptFile:
    """A file with the output that a task wrote from `start_ms` until before `end_ms`."""

    owner: LogOwner
    start_ms: int
    end_ms: int
    size_bytes: int = 0
    is_deleted: bool = False
    """Whether this is an empty marker file, which records that some of the service's output up to `end_ms` was deleted
    to save space or could not be copied.
    """

    @property
    def start(self) -> Instant:
        return Instant(self.start_ms / 1000)

    @property
    def end(self) -> Instant:
        return Instant(self.end_ms / 1000)

    @property
    def name(self) -> str:
        """The file name. A service's files sort by time."""
        owner, suffix = self.owner, "deleted" if self.is_deleted else "log.gz"
        return (
            f"{owner.service_name}.{self.start_ms}-{self.end_ms}.{owner.slot}.{owner.run}.{owner.task_id}."
            f"{owner.service_id}.{owner.stack}.{suffix}"
        )


def describe_owner(task: Task, spec: ServiceSpec) -> LogOwner:
    """Return the owner of a task's output. A stack label that cannot be part of a file name is left out."""
    stack = spec.labels.get(STACK_LABEL, "")
    return LogOwner(
        task.id,
        task.service_id,
        spec.name,
        spec.format_task_suffix(task.slot, ""),
        0 if task.job_iteration is None else task.job_iteration + 1,
        stack if _STACK_PATTERN.fullmatch(stack) else "",
    )


def describe_file(owner: LogOwner, first_at: float, last_at: float, size_bytes: int) -> KeptFile:
    """Return the file for output with these first and last timestamps."""
    return KeptFile(owner, max(0, round(first_at * 1000) - 1), round(last_at * 1000) + 1, size_bytes)


def parse_file_name(name: str, size_bytes: int) -> KeptFile | None:
    """Return the file with this name, or None if it is not the name of a finished file."""
    if (match := _FILE_NAME_PATTERN.fullmatch(name)) is None:
        return None
    service, start, end, slot, run, task_id, service_id, stack, suffix = match.groups()
    owner = LogOwner(TaskId(task_id), ServiceId(service_id), service, slot, int(run), stack)
    return KeptFile(owner, int(start), int(end), size_bytes, is_deleted=suffix == "deleted")


# --- selection ---------------------------------------------------------------------------------------------------------
def list_kept_logs(files: Iterable[KeptFile], present: Iterable[LogOwner], wanted: KeptLogFilter) -> KeptLogList:
    """Return the tasks that match `wanted`, among those that have files and the ended tasks in `present`."""
    matches = [file for file in files if file.end > (wanted.since or NEVER) and _is_wanted(file.owner, wanted)]
    deleted_until = max((file.end for file in matches if file.is_deleted), default=NEVER)
    matches = [file for file in matches if not file.is_deleted and (wanted.until is None or file.start <= wanted.until)]
    if wanted.tail is not None and wanted.until is None:  # every file has at least one line
        matches = heapq.nlargest(wanted.tail, matches, key=attrgetter("end_ms"))
    owners = [*(file.owner for file in matches), *(owner for owner in present if _is_wanted(owner, wanted))]
    tasks = {(owner.task_id, owner.service_name, owner.slot) for owner in owners}
    return KeptLogList(tuple(sorted(tasks)), deleted_until)


def _is_wanted(owner: LogOwner, wanted: KeptLogFilter) -> bool:
    if wanted.run and owner.run != wanted.run:
        return False
    if owner.service_id in wanted.service_ids:
        return True
    if wanted.stack:
        return owner.stack == wanted.stack and owner.service_name not in wanted.reused_names
    if not wanted.name:
        return False
    if len(wanted.name) >= SHORT_ID_LENGTH and owner.service_id.startswith(wanted.name):
        return True
    if wanted.name == owner.service_id or wanted.name.casefold() == owner.service_name.casefold():
        return True
    # Logs label a task as `web.1.ID`, with a prefix of its ID. The hostname in place of a slot may contain dots.
    label, _, id_prefix = wanted.name.rpartition(".")
    is_label = not label or label.startswith(f"{owner.service_name}.")
    return is_label and len(id_prefix) >= LABEL_ID_LENGTH and owner.task_id.startswith(id_prefix)


# --- retention ---------------------------------------------------------------------------------------------------------
def compute_budget_bytes(disk: DiskState | None) -> int:
    """Return the space that the files may take on a disk. `disk` is None if the disk has no size limit."""
    if disk is None:
        return BUDGET_BYTES_MAX
    return min(BUDGET_BYTES_MAX, int(BUDGET_DISK_RATIO_MAX * disk.capacity.size_bytes))


def select_retained_files(
    files: Iterable[KeptFile], now: float, budget_bytes: int, *, is_disk_full: bool = False
) -> set[KeptFile]:
    """Return the files that should exist, including a marker for each service that loses output before it expires.

    While the files exceed the budget, the service that uses the most space loses its oldest file. A service that uses
    no more than an equal share therefore loses nothing. If the disk is full, the files are reduced to half of their
    total size, and the caller repeats the call until the disk is no longer full.
    """
    current = sorted(
        (file for file in files if file.end > now - RETENTION_S), key=lambda file: (-file.end_ms, file.name)
    )
    charge_min = max(1, budget_bytes // FILES_MAX)
    # Group by service name, so that removing and recreating a service does not give it a second share.
    services: dict[str, list[KeptFile]] = {}
    for file in current:
        if not file.is_deleted:
            services.setdefault(file.owner.service_name, []).append(file)
    usage = [(-sum(max(file.size_bytes, charge_min) for file in own), name) for name, own in services.items()]
    heapq.heapify(usage)
    total = -sum(used for used, _ in usage)
    limit = min(budget_bytes, total // 2) if is_disk_full else budget_bytes
    markers = [file for file in current if file.is_deleted]
    while total > limit:
        used, name = usage[0]
        oldest = services[name].pop()
        charge = max(oldest.size_bytes, charge_min)
        total -= charge
        heapq.heapreplace(usage, (used + charge, name))
        markers.append(evolve(oldest, size_bytes=0, is_deleted=True))
    newest_markers = {file.owner.service_id: file for file in sorted(markers, key=attrgetter("end_ms"))}
    return {
        *heapq.nlargest(FILES_MAX, newest_markers.values(), key=attrgetter("end_ms")),
        *(file for own in services.values() for file in own),
    }
