"""Tests for the size limits of a spec. Long lists are rejected before they are examined, and errors do not quote long
strings in full.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_origin, get_type_hints

import attrs
import pytest
from attrs import evolve

from swarm.executors import template
from swarm.model.rules.limits import (
    CONSTRAINTS_MAX,
    DEPENDENCIES_MAX,
    LIST_ENTRIES_MAX,
    MOUNTS_MAX,
    PLACEHOLDERS_MAX,
    PORTS_MAX,
    SPEC_LENGTH_MAX,
    SPREAD_PREFERENCES_MAX,
    TEXT_LENGTH_MAX,
    find_length_problems,
)
from swarm.model.rules.validate import REPORTED_PROBLEMS_MAX, find_spec_problems
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    CronSchedule,
    Dependency,
    FileReference,
    MetricKind,
    Mount,
    NetworkAttachment,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, MountType

PROCESS = ProcessSpec(("sleep", "9"))


def make_spec(runtime: ProcessSpec | ContainerSpec = PROCESS, **task: object) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(runtime, **task))  # type: ignore[arg-type]


def make_spec_with_placement(preferences: int = 0, constraints: int = 0) -> ServiceSpec:
    spread = tuple(f"node.labels.a{number}" for number in range(preferences))
    met = tuple(f"node.labels.a{number} == 1" for number in range(constraints))
    return make_spec(placement=Placement(met, spread))


def make_spec_with_mounts(count: int, target: str = "/m{}") -> ServiceSpec:
    return make_spec(ContainerSpec("x", mounts=tuple(Mount(target.format(number), "data") for number in range(count))))


@pytest.mark.parametrize(
    ("make", "most", "what"),
    [
        (lambda n: make_spec_with_placement(preferences=n), SPREAD_PREFERENCES_MAX, "placement preferences"),
        (lambda n: make_spec_with_placement(constraints=n), CONSTRAINTS_MAX, "constraints"),
        (make_spec_with_mounts, MOUNTS_MAX, "mounts"),
        (lambda n: evolve(make_spec(), ports=tuple(Port(80) for _ in range(n))), PORTS_MAX, "ports"),
        (lambda n: evolve(make_spec(), labels={str(k): "" for k in range(n)}), LIST_ENTRIES_MAX, "labels"),
        (lambda n: make_spec(ProcessSpec(("a",), env=("A=",) * n)), LIST_ENTRIES_MAX, "environment variables"),
        (lambda n: make_spec(ContainerSpec("x", env=("A=",) * n)), LIST_ENTRIES_MAX, "environment variables"),
        (lambda n: make_spec(ProcessSpec(("a",) * n)), LIST_ENTRIES_MAX, "arguments"),
        (lambda n: make_spec(ProcessSpec(("a", "{{.Task.Slot}}" * n))), PLACEHOLDERS_MAX, "placeholders"),
        (lambda n: make_spec(ContainerSpec("x", hosts=("a:1.1.1.1",) * n)), LIST_ENTRIES_MAX, "hosts"),
        (
            lambda n: evolve(make_spec(), after=tuple(Dependency(f"s{k}") for k in range(n))),
            DEPENDENCIES_MAX,
            "dependencies",
        ),
    ],
)
def test_list_is_accepted_at_its_limit_and_rejected_above_it(make: object, most: int, what: str) -> None:
    assert find_spec_problems(make(most)) == []  # type: ignore[operator]
    too_long = make(most + 1)  # type: ignore[operator]
    assert find_spec_problems(too_long) == [f"the service has {most + 1} {what}; at most {most} are allowed"]


def test_only_the_first_of_many_problems_are_reported() -> None:
    wrong = find_spec_problems(make_spec_with_mounts(MOUNTS_MAX, "no-path-{}"))
    assert len(wrong) == REPORTED_PROBLEMS_MAX + 1 and wrong[-1] == "and more"


LONG = "x" * 100_000


@pytest.mark.parametrize(
    "spec",
    [
        evolve(make_spec(), name=LONG),
        evolve(make_spec(), name="é" * 63),
        make_spec(ContainerSpec(LONG)),
        make_spec(ContainerSpec(f"a:{LONG}")),
        make_spec(ContainerSpec(f"a@sha256:{LONG}")),
        make_spec(ContainerSpec(f"A{LONG}/b")),
        make_spec(ContainerSpec("a", mounts=(Mount(LONG), Mount(LONG)))),
        make_spec(ContainerSpec("a", mounts=(Mount(f"/{LONG}", LONG, MountType.BIND),))),
        make_spec(ProcessSpec(("a",), env=(f"={LONG}",), dir=LONG, stop_signal=LONG)),
        make_spec(placement=Placement((LONG, f"{LONG}==a", f"a b{LONG}==a", f"ab==é{LONG}"), (LONG,))),
        make_spec(files=(FileReference(FileKind.SECRET, LONG), FileReference(FileKind.CONFIG, "a", target=f"{LONG}/"))),
        make_spec(ContainerSpec("a"), networks=(NetworkAttachment(LONG, (LONG,)), NetworkAttachment(LONG))),
    ],
)
def test_error_quotes_only_the_start_of_a_long_string(spec: ServiceSpec) -> None:
    wrong = find_spec_problems(spec)
    assert wrong
    assert all(len(one) < 400 for one in wrong)


@pytest.mark.parametrize("text", [f"{{{{.{LONG}}}}}", f"{{{{{LONG}", f"{{{{index .Service.Labels `{LONG}`}}}}"])
def test_placeholder_error_quotes_only_the_start_of_a_long_string(text: str) -> None:
    for runtime in (
        ProcessSpec(("a",), env=(f"{LONG}={{{{.Service.{LONG}}}}} {text}",)),
        ContainerSpec("a", mounts=(Mount(LONG, text, labels={LONG: text}),)),
    ):
        with pytest.raises(template.TemplateError) as refused:
            template.validate_templates(make_spec(runtime))
        assert len(str(refused.value)) < 600


def test_validating_a_deep_path_takes_linear_memory() -> None:
    """Validation used to build a string for each parent directory, which took 250 GB for this path."""
    deep = make_spec(ContainerSpec("a", mounts=(Mount("/a" * 500_000, "/b", MountType.BIND),)))
    (wrong,) = find_spec_problems(deep)
    assert wrong.endswith("has 1000000 characters; no name, path or option may exceed 4096 characters")
    (wrong,) = find_spec_problems(make_spec(ContainerSpec("a", mounts=(Mount("/a" * 2048, "/b", MountType.BIND),))))
    assert wrong.endswith("a path may have at most 4095 characters")


def make_minimal(kind: Any) -> Any:
    """Return a small value of this type."""
    if attrs.has(kind):
        hints = get_type_hints(kind)
        required = [field.name for field in attrs.fields(kind) if field.default is attrs.NOTHING]
        return kind(**{name: make_minimal(hints[name]) for name in required})
    if get_origin(kind) is tuple:
        return ()
    if get_args(kind):
        return make_minimal(get_args(kind)[0])
    return kind() if kind in (str, int, float) else next(iter(kind))


def make_variants(kind: Any, text: str, count: int) -> Iterator[Any]:
    """Yield one value of this type for each place in it that can hold `text`. Innermost lists repeat it `count` times."""
    if kind in (str, bytes):
        yield text if kind is str else text.encode()
    elif attrs.has(kind):
        for name, hint in get_type_hints(kind).items():
            for value in make_variants(hint, text, count):
                yield evolve(make_minimal(kind), **{name: value})
    elif get_origin(kind) is dict:
        yield {f"{text}{number}": "" for number in range(count)}
        yield {str(number): text for number in range(count)}
    elif get_origin(kind) is tuple:
        yield from ((value,) * count for value in make_variants(get_args(kind)[0], text, count))
    else:
        for member in get_args(kind):
            yield from make_variants(member, text, count)


def test_every_string_of_a_spec_has_a_bound() -> None:
    assert not any(problem for spec in make_variants(ServiceSpec, "x", 1) for problem in find_length_problems(spec))
    specs = list(make_variants(ServiceSpec, "x" * (SPEC_LENGTH_MAX + 1), 1))
    assert len(specs) > 70
    for spec in specs:
        (problem,) = find_length_problems(spec)
        assert len(problem) < 200


def test_every_list_of_a_spec_has_a_bound() -> None:
    for short, long in zip(make_variants(ServiceSpec, "x", 1), make_variants(ServiceSpec, "x", 30_001), strict=True):
        assert short == long or any(find_length_problems(long)), short


def test_messages_quote_any_string_briefly() -> None:
    for text in ("x" * (TEXT_LENGTH_MAX - 1), "9" * (TEXT_LENGTH_MAX - 1), "a/" * 2000 + "a", "@ " * 2000):
        for spec in make_variants(ServiceSpec, text, 1):
            assert all(len(problem) < 600 for problem in find_spec_problems(spec))


def make_scheduled_spec(times: str) -> ServiceSpec:
    return evolve(make_spec(), mode=ReplicatedJob(), schedule=CronSchedule(times))


def make_autoscaled_spec(high: int, metrics: int = 1) -> ServiceSpec:
    return evolve(make_spec(), autoscale=Autoscale(1, high, (ScaleMetric(MetricKind.CPU, 70),) * metrics))


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (make_scheduled_spec("*," * 50_000 + "* 0 1 1 *"), "has 100009 characters"),
        (make_scheduled_spec("*/" + "9" * 5000 + " 0 1 1 *"), "has 5010 characters"),
        (make_scheduled_spec("9" * 4000 + " 0 1 1 *"), "is invalid: expected 0 to 59"),
        (make_autoscaled_spec(2_000_000), "at most 1000000 replicas"),
        (make_autoscaled_spec(2, metrics=17), "17 autoscale metrics"),
        (
            make_spec(ContainerSpec("a", mounts=(Mount("/a", "v" * 256),))),
            "has 256 characters; at most 255 are allowed",
        ),
        (make_spec(ContainerSpec("a", hosts=("10.0.0.1" + " a" * 2000,) * 6)), "12000 host names"),
        (make_spec(ContainerSpec("a", dns_search=("a." * 100,) * 5000)), "characters in names, paths and options"),
        (evolve(make_spec(), after=(Dependency("a" * 64),)), "at most 63 characters"),
    ],
)
def test_oversized_value_is_refused(spec: ServiceSpec, message: str) -> None:
    (problem,) = find_spec_problems(spec)
    assert message in problem and len(problem) < 200


def test_scripts_and_documents_may_be_long() -> None:
    assert (
        find_spec_problems(evolve(make_spec(ContainerSpec("a", args=(LONG,), env=(f"A={LONG}",))), labels={"a": LONG}))
        == []
    )


def test_stored_spec_over_a_limit_stays_changeable_and_is_still_validated() -> None:
    stored = evolve(
        make_spec(ProcessSpec(("a",), dir=f"/{LONG}")), labels={str(k): "" for k in range(LIST_ENTRIES_MAX + 2)}
    )
    assert find_spec_problems(evolve(stored, mode=Replicated(0)), stored) == []
    assert find_spec_problems(evolve(stored, labels={str(k): "" for k in range(LIST_ENTRIES_MAX + 1)}), stored) == []
    assert find_spec_problems(evolve(stored, mode=Replicated(-1)), stored) == ["replicas is -1; it must be 0 or more"]
    assert any(find_length_problems(evolve(stored, labels={**stored.labels, "more": ""}), stored))
    assert any(find_length_problems(evolve(stored, task=TaskSpec(ProcessSpec(("a",), dir=f"/y{LONG[1:]}"))), stored))


def test_many_stored_problems_do_not_hide_a_new_one() -> None:
    stored = make_spec_with_mounts(REPORTED_PROBLEMS_MAX + 5, "no-path-{}")
    assert find_spec_problems(evolve(stored, ports=(Port(0),)), stored) == ["target port 0 must be between 1 and 65535"]
