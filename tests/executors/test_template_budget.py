"""Tests that template expansion has one budget per spec or file, no matter how a template multiplies its work."""

from __future__ import annotations

import re
import tracemalloc
from difflib import get_close_matches

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors import template
from swarm.executors.base import ExecutorError
from swarm.model.rules.limits import PLACEHOLDERS_MAX
from swarm.model.specs import ContainerSpec, FileReference, Mount, ProcessSpec, RuntimeSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.templates.files import FILE_PLACEHOLDERS_MAX
from swarm.model.templates.specs import _has_cluster_placeholder
from swarm.model.text.templates import (
    ExpansionBudget,
    TemplateError,
    TemplateLimitError,
    expand_template,
)
from swarm.model.text.templates.budget import EXPANSION_CHARACTERS_MAX
from tests.executors.test_template import CONFIG, SECRET, VALUES, render_file, workload


def nest_joins(levels: int) -> str:
    """Return a placeholder that expands to the service's name 10 ** `levels` times."""
    text = ".Service.Name"
    for _ in range(levels):
        text = "(join " + text + ' ""' * 11 + ")"
    return "{{" + text + "}}"


def make_spec(runtime: RuntimeSpec) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(runtime), labels={"large": "x" * 100_000})


BOMB = nest_joins(8)
LARGE = "{{.Service.Labels.large}}"


def test_text_is_refused_before_it_is_built() -> None:
    tracemalloc.start()
    try:
        with pytest.raises(TemplateLimitError, match="expand to more than"):
            expand_template(BOMB, VALUES)
        assert tracemalloc.get_traced_memory()[1] < 2 * EXPANSION_CHARACTERS_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "runtime",
    [
        ProcessSpec(("a", BOMB)),
        ProcessSpec(("a",), env=(f"A={BOMB}",)),
        ProcessSpec(("a",), dir=BOMB),
        ContainerSpec("a", command=(BOMB,)),
        ContainerSpec("a", args=(BOMB,)),
        ContainerSpec("a", hostname=BOMB),
        ContainerSpec("a", mounts=(Mount("/a", BOMB),)),
        ContainerSpec("a", mounts=(Mount("/a", nest_joins(4)),)),
        ContainerSpec("a", mounts=(Mount("/a", "data", labels={"a": BOMB}),)),
        ContainerSpec("a", mounts=(Mount("/a", "data", driver_options={"a": BOMB}),)),
        # Each of these texts is within the budget, but not all of them together.
        ContainerSpec("a", args=(nest_joins(5),) * 20),
        ContainerSpec("a", args=(nest_joins(5) + "{{.Names}}",) * 20),
        ContainerSpec("a", env=(f"A={LARGE}",) * 50),
        ContainerSpec("a", env=('A={{if index .Service.Labels "large"}}{{end}}',) * 50),
        ContainerSpec("a", env=("A={{or" + " .Task.ID" * 1000 + "}}",) * 50),
        # These produce little output, but take long to scan.
        ProcessSpec(("a",), env=("A={{" + " .a" * 30_000,) * 10),
        ProcessSpec(("a",), env=("A={{" + "".join(f" .ksaT{number % 100}" for number in range(100)),) * 500),
        ProcessSpec(("a", '{{"' + "\\n" * 100_000 + '"}}')),
        ProcessSpec(("a", "{{" + ".a" * 400_000 + "}}")),
        ContainerSpec("a", args=('{{"' + "a" * 800_000 + "}}",)),
    ],
)
def test_spec_over_budget_is_refused_by_the_leader_and_by_the_node(runtime: RuntimeSpec) -> None:
    spec = make_spec(runtime)
    with pytest.raises(TemplateLimitError) as refused:
        template.validate_templates(spec)
    assert len(str(refused.value)) < 200
    with pytest.raises(ExecutorError, match=r"more than \d+ characters|too many placeholders, or they are too long"):
        template.expand_workload(evolve(workload(runtime), spec=spec))


def test_budget_admits_as_many_ordinary_placeholders_as_a_spec_may_have() -> None:
    spec = make_spec(ProcessSpec(("a",), env=('A={{index .Service.Labels "com.example/tier"}}',) * PLACEHOLDERS_MAX))
    template.validate_templates(evolve(spec, labels={"com.example/tier": "front"}))


def test_stored_spec_over_budget_stays_changeable_but_its_templates_do_not() -> None:
    stored = make_spec(ContainerSpec("a:1", env=(f"A={LARGE}",) * 15))
    template.expand_workload(evolve(workload(stored.task.runtime), spec=stored))
    template.validate_templates(make_spec(ContainerSpec("a:2", env=(f"A={LARGE}",) * 15)), stored)
    with pytest.raises(TemplateLimitError):
        template.validate_templates(make_spec(ContainerSpec("a:1", env=(f"A={LARGE}",) * 16)), stored)
    with pytest.raises(TemplateLimitError):
        template.validate_templates(stored, evolve(stored, labels={"large": "small until this update"}))


@pytest.mark.parametrize("use", [CONFIG, SECRET])
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (BOMB, "expand to more than"),
        ('{{"" -}}\n' * 100_000, "more than 10000 placeholders"),
        ("{{or" + ' ""' * 100_000 + "}}", "too many placeholders, or they are too long"),
        ("x" * 400_000 + '{{secret "password"}}{{config "settings"}}' * 20, "expand to more than"),
    ],
    ids=["joins", "placeholders", "operands", "includes itself"],
)
def test_file_over_budget_fails_task_with_reason(use: FileReference, text: str, message: str) -> None:
    with pytest.raises(ExecutorError, match=f"^{use.kind.value} {use.name}: .*{message}"):
        render_file(text, use)


def test_file_may_have_thousands_of_placeholders() -> None:
    assert render_file("{{.Task.Slot -}}\n" * FILE_PLACEHOLDERS_MAX) == "3" * FILE_PLACEHOLDERS_MAX


def test_growth_of_all_files_of_a_task_is_limited() -> None:
    uses = [FileReference(FileKind.CONFIG, "settings", target=f"copy-{number}") for number in range(10)]
    contents = dict.fromkeys(uses, nest_joins(6).encode())
    with pytest.raises(ExecutorError, match="templates adds more than 16 MiB"):
        list(template.expand_files(workload(ProcessSpec(("a",))), uses, contents))


def test_empty_placeholder_is_quoted_briefly() -> None:
    with pytest.raises(TemplateError, match="is empty") as refused:
        expand_template("{{" + " " * 10_000 + "}}", VALUES)
    assert len(str(refused.value)) < 200


@given(st.lists(st.sampled_from([*"ServicNodTask_ .)", " .", " .Serv", " .Nod", " .Tas", "ice"]), max_size=12))
def test_prefilter_finds_the_same_misspellings_as_difflib(pieces: list[str]) -> None:
    text = "".join(pieces)
    names = re.findall(r"(?<![\w.)])\.([A-Za-z_]\w*)", text)
    expected = any(get_close_matches(name, ("Service", "Node", "Task"), 1, 0.75) for name in names)
    assert _has_cluster_placeholder(text, ExpansionBudget()) is expected


@pytest.mark.parametrize("item", ["10.0.0.1,", "www.example.com.,", "... "])
def test_dots_that_cannot_start_a_placeholder_are_free(item: str) -> None:
    runtime = ContainerSpec("a", env=("DASH={{instance}} " + item * 14_000,))
    template.validate_templates(make_spec(runtime))
    assert template.expand_workload(workload(runtime)).spec.task.runtime == runtime
