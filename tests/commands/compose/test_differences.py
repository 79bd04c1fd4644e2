"""A plan names a difference from Docker Compose only for the new services that it concerns."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.differences import add_difference_notes
from swarm.model.reports.releases import DeployResult
from swarm.model.specs import FileReference, ServiceSpec
from swarm.model.stacks import ReleaseStep, StepStage, StepVerb
from swarm.model.states import FileKind
from tests.commands.compose.test_syntax_variants import service, stack_of

TOPICS = ("is replaced", "without `restart`", "runs again", "anonymous volume", "private files")


def list_notes(*services: ServiceSpec, verb: StepVerb = StepVerb.CREATE) -> tuple[str, ...]:
    steps = tuple(ReleaseStep(verb, "service", spec.name, "", StepStage.RESOURCES) for spec in services)
    return add_difference_notes(DeployResult(steps=steps), services).notes


def list_topics(spec: ServiceSpec) -> list[str]:
    return [topic for note in list_notes(spec) for topic in TOPICS if topic in note]


@pytest.mark.parametrize(
    ("keys", "topics"),
    [
        ("restart: always", ["is replaced"]),
        ("", ["is replaced", "without `restart`", "runs again"]),
        ("ports: [80]", ["is replaced", "without `restart`"]),
        ("restart: on-failure", ["is replaced", "runs again"]),
        ("restart: 'no'", ["runs again"]),
        ("restart: 'no', ports: [80]", []),
        ("deploy: {mode: replicated-job}, volumes: [/cache]", ["runs again"]),
        ("x-schedule: '@daily'", []),
        ("restart: always, volumes: [/cache]", ["is replaced", "anonymous volume"]),
        ("restart: always, volumes: ['/srv/data:/data'], tmpfs: [/tmp]", ["is replaced"]),
    ],
)
def test_service_gets_only_the_notes_that_concern_it(keys: str, topics: list[str]) -> None:
    assert list_topics(service(keys)) == topics


@pytest.mark.parametrize(("user", "is_named"), [("", True), ("33", True), ("1000:1000", False), ("root", False)])
def test_private_files_are_named_if_their_owner_may_change(user: str, is_named: bool) -> None:
    spec = service(f"user: '{user}'")
    shipped = FileReference(FileKind.SECRET, "shop_key", target="/key", uid=1000, gid=1000, part=1)
    assert ("private files" in list_topics(evolve(spec, task=evolve(spec.task, files=(shipped,))))) == is_named


@pytest.mark.parametrize(("condition", "is_named"), [("service_healthy", True), ("service_started", False)])
def test_dependency_is_named_if_it_delays_restarts(condition: str, is_named: bool) -> None:
    web = f"{{image: nginx, depends_on: {{db: {{condition: {condition}}}}}}}"
    stack = stack_of(f"services: {{db: {{image: postgres}}, web: {web}}}")
    assert any(note.endswith("after a crash (web)") for note in list_notes(*stack.services)) == is_named


def test_deployed_service_gets_no_notes() -> None:
    assert not list_notes(service(""), verb=StepVerb.UPDATE)


def test_many_services_share_one_note() -> None:
    stack = stack_of("services:\n" + "".join(f"  {name}: {{image: nginx, restart: always}}\n" for name in "abcdef"))
    (note,) = list_notes(*stack.services)
    assert note.endswith("(a, b, c, d and 2 more)")
