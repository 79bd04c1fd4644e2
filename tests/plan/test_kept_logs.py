"""Tests which files of kept output a node selects and deletes."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.logs import KeptLogFilter
from swarm.model.objects import Service, Task
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.plan.failures.missing_logs import describe_expired_output
from swarm.plan.kept_logs import (
    FILES_MAX,
    RETENTION_S,
    KeptFile,
    LogOwner,
    describe_file,
    describe_owner,
    list_kept_logs,
    parse_file_name,
    select_retained_files,
)

NOW = 1_800_000_000.0
SPEC = ServiceSpec("w" * 63, TaskSpec(ProcessSpec(("serve",))))


def make_file(service: str, number: int, age_s: float, size_bytes: int = 1) -> KeptFile:
    owner = LogOwner(TaskId(f"{number:08}task"), ServiceId(f"id-{service}"), service, "1", number, "shop")
    return describe_file(owner, NOW - age_s - 10, NOW - age_s, size_bytes)


@given(st.text() | st.sampled_from(["../../etc", "a.b", "s" * 63]), st.integers(0, 10**6), st.integers(0, 10**6))
def test_file_name_is_safe_and_holds_the_whole_description(stack: str, slot: int, iteration: int) -> None:
    task = Task(TaskId("t" * 25), ServiceId("s" * 25), RevisionNumber(1), Slot(slot), job_iteration=iteration)
    file = describe_file(describe_owner(task, evolve(SPEC, labels={STACK_LABEL: stack})), NOW, NOW + 0.0004, 7)
    assert "/" not in file.name and len(file.name.encode()) <= 255
    assert parse_file_name(file.name, 7) == file
    assert file.start <= NOW < NOW + 0.0004 < file.end


@given(
    st.lists(st.tuples(st.sampled_from("abcd"), st.floats(0, 2 * RETENTION_S), st.integers(1, 500))),
    st.integers(0, 2000),
)
def test_retention_is_bounded_fair_and_stable(drawn: list[tuple[str, float, int]], budget: int) -> None:
    files = [make_file(service, number, age_s, size) for number, (service, age_s, size) in enumerate(drawn)]
    retained = select_retained_files(files, NOW, budget)
    assert sum(file.size_bytes for file in retained) <= budget
    assert all(file.end > NOW - RETENTION_S for file in retained)
    assert select_retained_files(retained, NOW, budget) == retained
    for service in "abcd":
        own = {file for file in files if file.owner.service_name == service and file.end > NOW - RETENTION_S}
        lost = own - retained
        markers = [file for file in retained if file.is_deleted and file.owner.service_name == service]
        assert [marker.end for marker in markers] == ([max(file.end for file in lost)] if lost else [])
        assert all(old.end <= new.end for old in lost for new in own & retained)
        if sum(file.size_bytes for file in own) <= budget / 4:
            assert not lost


def test_crash_loop_of_tiny_files_evicts_only_its_own() -> None:
    quiet = make_file("quiet", 0, age_s=500_000)
    loop = [make_file("loop", number, age_s=number) for number in range(FILES_MAX + 500)]
    retained = select_retained_files([quiet, *loop], NOW, 1 << 30)
    assert quiet in retained and sum(not file.is_deleted for file in retained) == FILES_MAX


def test_selection_by_service_stack_task_run_and_time() -> None:
    files = [make_file("web", 1, 300), make_file("web", 2, 200), make_file("db", 3, 100)]

    def select(**fields: object) -> list[int]:
        return [int(id[:8]) for id, _, _ in list_kept_logs(files, [], KeptLogFilter(**fields)).tasks]  # type: ignore[arg-type]  # any field

    assert select(service_ids=("id-web",)) == select(name="WEB") == select(name="id-web") == [1, 2]
    assert select(stack="shop") == [1, 2, 3]
    assert select(name="web.1.00000002") == select(name="00000002t") == select(name="web", run=2) == [2]
    assert select(stack="shop", since=NOW - 250, until=NOW - 150) == [2]
    assert select(stack="shop", tail=1) == [3]
    assert select(name="") == select(name="00") == select(name="db.1.00000002") == select(stack="other") == []


def test_service_is_found_by_the_id_prefix_that_listings_show() -> None:
    files = [make_file("with-a-long-name", 1, 300)]
    id = files[0].owner.service_id
    assert [len(list_kept_logs(files, [], KeptLogFilter(name=id[:size])).tasks) for size in (3, 12)] == [0, 1]


def test_reader_is_told_when_a_range_exceeds_the_retention() -> None:
    def is_told(age_s: float, since_s: float | None, is_search: bool = False) -> bool:
        service = Service(ServiceId("s"), SPEC, created_at=Instant(NOW - age_s))
        since = None if since_s is None else Instant(NOW - since_s)
        return bool(describe_expired_output([service], since, None, NOW, is_search=is_search))

    month_s = 30 * 86400
    assert is_told(month_s, month_s) and is_told(month_s, None, is_search=True)
    assert not (is_told(month_s, RETENTION_S + 1) or is_told(month_s, None) or is_told(3600, month_s))
