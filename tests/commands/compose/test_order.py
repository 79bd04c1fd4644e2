"""Tests that all forms of `depends_on` map to the start order of the cluster's services."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack
from swarm.model.specs import (
    Dependency,
    GlobalJob,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    StartCondition,
)
from swarm.model.states import RestartCondition

STARTED, HEALTHY, COMPLETED = StartCondition


def stack_of(*texts: str, **environment: str) -> Stack:
    def read(path: str) -> bytes:
        raise FileNotFoundError(2, "No such file", path)

    return read_stack("s", [ComposeFile(f"c{at}", text, "/here") for at, text in enumerate(texts)], environment, read)


def services(depends_on: str, db: str = "{image: x}") -> str:
    return f"services: {{web: {{image: x, depends_on: {depends_on}}}, db: {db}, cache: {{image: x}}}}"


def spec_of(stack: Stack, name: str) -> ServiceSpec:
    return next(spec for spec in stack.services if spec.name == f"s_{name}")


@pytest.mark.parametrize(
    ("text", "needed"),
    [
        ("[db]", [Dependency("s_db")]),
        ("[db, cache]", [Dependency("s_db"), Dependency("s_cache")]),
        ("{db: }", [Dependency("s_db")]),
        ("{db: {condition: service_started}}", [Dependency("s_db")]),
        ("{db: {condition: service_healthy}}", [Dependency("s_db", HEALTHY)]),
        ("{db: {condition: service_completed_successfully}}", [Dependency("s_db", COMPLETED)]),
        ("{db: {restart: true}}", [Dependency("s_db", is_followed=True)]),
        ("{db: {condition: service_started, required: false}}", [Dependency("s_db", is_required=False)]),
        ("{nobody: {required: false}}", [Dependency("s_nobody", is_required=False)]),
        ("[]", []),
    ],
)
def test_every_depends_on_form_is_parsed(text: str, needed: list[Dependency]) -> None:
    stack = stack_of(services(text))
    assert spec_of(stack, "web").after == tuple(needed)
    assert stack.warnings == ()


def test_depends_on_merges_list_and_mapping_forms() -> None:
    stack = stack_of(services("[db]"), "services: {web: {depends_on: {cache: {condition: service_healthy}}}}")
    assert spec_of(stack, "web").after == (Dependency("s_db"), Dependency("s_cache", HEALTHY))


@pytest.mark.parametrize(
    ("db", "mode", "restart"),
    [
        ("{image: x}", ReplicatedJob(1, 1), RestartPolicy(RestartCondition.ON_FAILURE, max_attempts=2)),
        ("{image: x, restart: 'no'}", ReplicatedJob(1, 1), RestartPolicy(RestartCondition.NONE)),
        ("{image: x, restart: always, scale: 2}", ReplicatedJob(2, 2), RestartPolicy()),
        ("{image: x, deploy: {mode: global, restart_policy: {}}}", GlobalJob(), RestartPolicy()),
        ("{image: x, deploy: {mode: replicated-job, restart_policy: {}}}", ReplicatedJob(1, 1), RestartPolicy()),
    ],
)
def test_service_awaited_for_completion_becomes_a_job(db: str, mode: ServiceMode, restart: RestartPolicy) -> None:
    spec = spec_of(stack_of(services("{db: {condition: service_completed_successfully}}", db)), "db")
    assert (spec.mode, spec.task.restart) == (mode, restart)
    other = spec_of(stack_of(services("[db]", "{image: x}")), "db")
    assert other.mode == Replicated()


def test_service_converted_to_job_drops_update_config() -> None:
    db = "{image: x, deploy: {update_config: {delay: 1s}}}"
    assert spec_of(stack_of(services("{db: {condition: service_completed_successfully}}", db)), "db").update is None


def test_dependency_on_service_with_zero_replicas_is_dropped() -> None:
    assert spec_of(stack_of(services("[db, cache]", "{image: x, scale: 0}")), "web").after == (Dependency("s_cache"),)


def test_dependency_on_service_in_inactive_profile_is_optional() -> None:
    text = services("[db]", "{image: x, profiles: [data]}")
    stack = stack_of(text)
    assert spec_of(stack, "web").after == (Dependency("s_db", is_required=False),)
    assert any("db is left out" in warning for warning in stack.warnings)
    assert spec_of(stack_of(text, COMPOSE_PROFILES="data"), "web").after == (Dependency("s_db"),)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("[nobody]", "services.web.depends_on[0]: there is no service nobody in the file"),
        (
            "{db: {condition: healthy}}",
            "services.web.depends_on.db.condition: 'healthy' is not supported: use one of service_started, ",
        ),
        ("{db: {when: now}}", "services.web.depends_on.db.when: unknown key"),
        ("{web: {condition: service_healthy}}", "cannot depend on itself"),
    ],
)
def test_invalid_depends_on_is_reported_with_its_path(text: str, problem: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(services(text))
    assert len(caught.value.problems) == 1
    assert problem in caught.value.problems[0]


def test_cycle_with_health_condition_is_rejected_and_lists_its_services() -> None:
    needs = {"a": "[b]", "b": "[c]", "c": "{a: {condition: service_healthy}}"}
    with pytest.raises(ComposeError) as caught:
        stack_of(f"services: {{{', '.join(f'{key}: {{image: x, depends_on: {it}}}' for key, it in needs.items())}}}")
    text = "these services wait for each other: a, which waits for b, which waits for c, which waits for a"
    assert caught.value.problems == [f"c0: depends_on: {text}"]


def test_cycle_of_plain_dependencies_starts_in_any_order() -> None:
    """Docker Swarm ignores `depends_on`, even when a service depends on itself."""
    needs = {"a": "[b, d]", "b": "[a, a, b]", "d": "[]", "e": "[f]", "f": "[e, a]"}
    stack = stack_of(
        f"services: {{{', '.join(f'{key}: {{image: x, depends_on: {it}}}' for key, it in needs.items())}}}"
    )
    after = {spec.name: [needed.service for needed in spec.after] for spec in stack.services}
    assert after == {"s_a": ["s_d"], "s_b": [], "s_d": [], "s_e": [], "s_f": ["s_a"]}
    assert [warning for warning in stack.warnings if "in any order: a, which waits for b" in warning]
    assert any("depends_on[2]: ignored: a service cannot wait for itself" in warning for warning in stack.warnings)
