"""Tests that the checkers report tasks that find the wrong secrets, and file versions that are deleted too early or reused."""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.ids import FileNumber, Version
from swarm.model.objects import ClusterFile, Revision, Service, Task, TaskStatus
from swarm.model.specs import FileReference, GlobalJob, ProcessSpec, Replicated, ServiceMode, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, TaskState
from swarm.model.store.store import Store
from swarm.testing.checks.files import FileRules

SECRET = FileKind.SECRET
RIGHT = {"secrets/key": b"1"}
ONE = Replicated(1)


def make_secret(number: int, data: bytes = b"") -> ClusterFile:
    return ClusterFile(SECRET, "key", FileNumber(number), data or b"%d" % number)


def make_spec(number: int, mode: ServiceMode = ONE) -> ServiceSpec:
    return ServiceSpec(
        "web", TaskSpec(ProcessSpec(("work",)), files=(FileReference(SECRET, "key", FileNumber(number)),)), mode
    )


class WatchedStore:
    """A store whose changes are all passed to the file rules, with the violations that the last change caused."""

    def __init__(self) -> None:
        self.store, self.rules, self.said = Store(), FileRules(), list[str]()

    def apply(self, *changes: Change) -> None:
        """Apply the changes as one log entry."""
        (refusal,), events = self.store.apply([changes], Version(self.store.version + 1))
        assert refusal is None, refusal
        self.said = [objection for event in events for objection in self.rules.check_event(self.store, event)]

    def moved_to(self, number: int) -> tuple[Change, Change]:
        """Return the changes that switch the service to another version of the secret."""
        service = self.store.service("s")
        after = evolve(service, spec=make_spec(number), revision=service.revision + 1)
        return Update(after), Create(Revision("s", after.revision, after.spec))


@pytest.fixture
def watched() -> WatchedStore:
    """A store with a task `t` on node `n` that uses the first version of the secret `key`."""
    one = WatchedStore()
    one.apply(Create(make_secret(1)))
    one.apply(Create(Service("s", make_spec(1))), Create(Revision("s", 1, make_spec(1))))
    one.apply(Create(Task("t", "s", 1, 1, node_id="n")))
    assert not one.said
    return one


@pytest.mark.parametrize(
    ("found", "objection"),
    [
        (RIGHT, ""),
        ({"secrets/key": b"2"}, "task t received the wrong content in the files ['secrets/key']"),
        ({}, "task t received the files [], expected ['secrets/key']"),
        (
            {**RIGHT, "configs/a": b""},
            "task t received the files ['configs/a', 'secrets/key'], expected ['secrets/key']",
        ),
    ],
)
def test_task_must_find_the_files_that_its_revision_references(
    watched: WatchedStore, found: Mapping[str, bytes], objection: str
) -> None:
    assert watched.rules.find_file_mismatch("t", found) == objection
    assert watched.rules.find_placement_violation(watched.store, "n", "t", found) == objection


def test_reusing_a_removed_version_number_is_a_violation(watched: WatchedStore) -> None:
    watched.apply(Delete(Kind.SERVICE, "s"), Delete(Kind.FILE, "secret/key.1"))
    assert not watched.said
    watched.apply(Create(make_secret(1, b"new")))
    assert watched.said == [
        "secret/key.1 was created, but the earlier revision s.1 already uses that version number for different content"
    ]
    assert watched.rules.find_file_mismatch("t", RIGHT) == ""
    assert "wrong content" in watched.rules.find_file_mismatch("t", {"secrets/key": b"new"})


def test_files_of_a_task_on_another_node_are_a_violation(watched: WatchedStore) -> None:
    assert (
        watched.rules.find_placement_violation(watched.store, "m", "t", RIGHT)
        == "node m holds secrets or configs of task t, which is assigned to node n"
    )


def test_new_content_must_reach_all_services_atomically(watched: WatchedStore) -> None:
    watched.apply(Create(make_secret(2)), *watched.moved_to(2))
    assert not watched.said
    watched.apply(Create(make_secret(3, b"2")))
    assert not watched.said, "only the labels differ"
    watched.apply(Create(make_secret(4)))
    assert watched.said == ["secret/key.4 is the newest version, but service web still uses version 2"]


def test_job_may_keep_old_content_until_its_next_run(watched: WatchedStore) -> None:
    job = evolve(make_spec(1, GlobalJob()), name="job")
    watched.apply(Create(Service("j", job)), Create(Revision("j", 1, job)))
    watched.apply(Create(make_secret(2)), *watched.moved_to(2))
    assert not watched.said


def test_removing_a_version_that_a_revision_references_is_a_violation(watched: WatchedStore) -> None:
    watched.apply(Create(make_secret(2)), *watched.moved_to(2))
    watched.apply(Delete(Kind.FILE, "secret/key.1"))
    assert watched.said == ["secret/key.1 was removed, but revision s.1 still refers to it"]


def test_memory_must_hold_exactly_the_files_of_running_tasks(watched: WatchedStore) -> None:
    def unsettled(*running: str, **memory: Mapping[str, bytes]) -> str:
        return watched.rules.find_memory_mismatch(watched.store, running, memory)

    assert unsettled("t", "without-files", t=RIGHT) == ""
    assert unsettled("t") == "the secrets or configs of the running tasks ['t'] are missing"
    assert unsettled("t", t={}) == "task t received the files [], expected ['secrets/key']"
    assert (
        unsettled("t", t=RIGHT, gone=RIGHT)
        == "the secrets or configs of task gone are still in memory although the task has finished"
    )
    task = watched.store.task("t")
    watched.apply(Update(evolve(task, status=TaskStatus(TaskState.FAILED))))
    assert unsettled(t=RIGHT) == "the secrets or configs of task t are still in memory although the task has finished"


def test_restored_cluster_may_reuse_version_and_revision_numbers(watched: WatchedStore) -> None:
    """The files of a task from before the restore were fixed at that time, whatever the same numbers refer to now."""
    restored = WatchedStore()
    restored.rules = watched.rules
    restored.store.apply([(Create(make_secret(1, b"other")),)], Version(1))
    restored.rules.reset_after_restore(restored.store)
    restored.apply(Create(Service("s", make_spec(1))), Create(Revision("s", 1, make_spec(1))))
    restored.apply(Create(Task("u", "s", 1, 1, node_id="n")))
    assert not restored.said
    assert restored.rules.find_file_mismatch("t", RIGHT) == ""
    assert restored.rules.find_file_mismatch("u", {"secrets/key": b"other"}) == ""
