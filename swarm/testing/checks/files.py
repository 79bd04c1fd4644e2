"""Checks secrets and configs: which files each task must get, which nodes may hold them, and how long versions are kept.

A task's files are determined when its record is created, and the checker records their content from the committed
entries at that point. Removing a version later, or recreating it with the same number, does not change what the task
must get.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

from attrs import define, field

from swarm.model.cluster_files import list_used_files
from swarm.model.events import Event
from swarm.model.ids import TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Revision, Task, make_reference_key, make_revision_key
from swarm.model.shipped_files import join_parts
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.store.store import Store
from swarm.testing.doubles.task_files import list_unpacked_files

ExpectedFiles: TypeAlias = "Mapping[str, bytes]"
"""The content of a task's files, by relative path."""


@define
class FileRules:
    """Tracks secrets and configs through the committed entries, and checks how they are used."""

    _content: dict[str, bytes] = field(factory=dict, repr=False)
    """The content of every stored version, by store key."""
    _named: dict[str, ExpectedFiles] = field(factory=dict, repr=False)
    """The files that each revision's tasks must get, by the revision's store key. Revisions without files are omitted."""
    _due: dict[TaskId, ExpectedFiles] = field(factory=dict, repr=False)
    """The expected secrets and configs of each task that has any. Entries are never deleted, because a disconnected
    node may start the task late.
    """

    def check_event(self, store: Store, event: Event) -> Iterator[str]:
        """Process one event of an entry that `store` has fully applied, and yield any violations."""
        before, after = event.before, event.after
        match event.object:
            case ClusterFile() as file if after is None:
                self._content.pop(file.id, None)
                yield from self._check_removed_version(store, file)
            case ClusterFile() as file:
                self._content[file.id] = file.data
                yield from self._check_created_version(store, file)
            case Revision() as revision if before is None and revision.spec.task.files:
                self._record_revision_files(revision)
            case Task() as task if before is None:
                self._record_task_files(task)

    def _record_revision_files(self, revision: Revision) -> None:
        task = revision.spec.task
        # A restored backup may hold old revisions whose versions are gone.
        contents = {use: self._content.get(make_reference_key(use), b"") for use in task.files}
        files = {use.get_relative_path(task.runtime): data for use, data in contents.items() if not use.part}
        parts = {use: data for use, data in contents.items() if use.part}
        self._named[revision.id] = files | (list_unpacked_files(join_parts(parts)) if all(parts.values()) else {})

    def _record_task_files(self, task: Task) -> None:
        due = self._named.get(make_revision_key(task.service_id, task.revision))
        if due is not None:
            self._due[task.id] = due

    def _check_created_version(self, store: Store, file: ClusterFile) -> Iterator[str]:
        """Check a newly created version of a secret or config.

        No earlier service revision may already use the version number, and the services that use the secret or config
        must get the new content.
        """
        for revision in store.files.get_consumers(file):
            if revision.version < file.version:
                yield (
                    f"{file.id} was created, but the earlier revision {revision.id} already uses that version "
                    "number for different content"
                )
        if store.files.get_latest(file.kind, file.name) is not file:
            return  # it was removed again, or replaced by the next version, in the same entry
        if store.stacks.get_running_release(file.labels.get(STACK_LABEL, "")) is not None:
            return  # a release gives each service the new content in that service's own step
        for revision in store.files.find_name_consumers(file.kind, file.name):
            service = store.service(revision.service_id)
            if (
                service is None
                or service.revision != revision.number
                or isinstance(service.spec.mode, ReplicatedJob | GlobalJob)
            ):
                continue
            for use in list_used_files(revision.spec):
                used = store.files.resolve_reference(use)
                if (use.kind, use.name) == (file.kind, file.name) and (used is None or used.data != file.data):
                    yield (
                        f"{file.id} is the newest version, but service {service.spec.name} still uses version "
                        f"{use.number}"
                    )

    def _check_removed_version(self, store: Store, file: ClusterFile) -> Iterator[str]:
        """Check the removal of a version of a secret or config.

        An operator may remove a secret or config that is not in use. An old version may be removed once no service
        revision uses it.
        """
        if store.files.find(file.id) is not None:
            return  # the same entry has created it again
        newest = store.files.get_latest(file.kind, file.name)
        is_kept = newest is not None and newest.version < store.version
        for revision in store.files.get_consumers(file):
            service = store.service(revision.service_id)
            if is_kept or (service is not None and service.can_create_tasks(revision.number)):
                yield f"{file.id} was removed, but revision {revision.id} still refers to it"

    # --- machines --------------------------------------------------------------------------------------------------
    def find_placement_violation(self, store: Store, node_id: str, task_id: TaskId, files: ExpectedFiles) -> str:
        """Check the secrets and configs that were placed in a node's memory for a task. Describe the violation, or
        return "" if there is none.
        """
        task = store.task(task_id)
        if task is not None and task.node_id != node_id:
            return (
                f"node {node_id} holds secrets or configs of task {task_id}, which is assigned to node {task.node_id}"
            )
        return self.find_file_mismatch(task_id, files)

    def find_file_mismatch(self, task_id: TaskId, found: ExpectedFiles) -> str:
        """Describe how the files that a task found differ from the expected ones, or return "" if they match."""
        expected = self._due.get(task_id, {})
        if found.keys() != expected.keys():
            return f"task {task_id} received the files {sorted(found)}, expected {sorted(expected)}"
        wrong = sorted(path for path, data in expected.items() if data != found[path])
        return f"task {task_id} received the wrong content in the files {wrong}" if wrong else ""

    # --- at the end, and after a restore -----------------------------------------------------------------------------
    def find_memory_mismatch(
        self, store: Store, running: Iterable[TaskId], memory: Mapping[TaskId, ExpectedFiles]
    ) -> str:
        """Return why a host's memory does not hold exactly the files of its running tasks, or "" if it does."""
        for task_id, files in memory.items():
            task = store.task(task_id)
            if task is None or task.status.state.is_terminal:
                return f"the secrets or configs of task {task_id} are still in memory although the task has finished"
            if objection := self.find_file_mismatch(task_id, files):
                return objection
        missing = sorted(id for id in running if id in self._due and id not in memory)
        return f"the secrets or configs of the running tasks {missing} are missing" if missing else ""

    def reset_after_restore(self, store: Store) -> None:
        """Reset the checker after a backup has been restored. Existing tasks keep their expected files, and revisions
        newer than the backup are discarded.
        """
        self._content = {file.id: file.data for file in store.files.all()}
        self._named.clear()
        for object in store.dump():
            if isinstance(object, Revision) and object.spec.task.files:
                self._record_revision_files(object)
