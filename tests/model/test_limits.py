"""What a spec may be at the most: long lists are refused before anything looks at them, long texts are not repeated."""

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
    ENTRIES_MAX,
    MOUNTS_MAX,
    PLACEHOLDERS_MAX,
    PORTS_MAX,
    PREFERENCES_MAX,
    SPEC_LENGTH_MAX,
    TEXT_LENGTH_MAX,
    length_problems,
)
from swarm.model.rules.validate import PROBLEMS_MAX, problems
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    Dependency,
    FileUse,
    Measure,
    Mount,
    NetworkUse,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ScaleMetric,
    Schedule,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, MountType

PROCESS = ProcessSpec(("sleep", "9"))


def web(runtime: ProcessSpec | ContainerSpec = PROCESS, **task: object) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(runtime, **task))  # type: ignore[arg-type]


def placed(preferences: int = 0, constraints: int = 0) -> ServiceSpec:
    spread = tuple(f"node.labels.a{number}" for number in range(preferences))
    met = tuple(f"node.labels.a{number} == 1" for number in range(constraints))
    return web(placement=Placement(met, spread))


def mounted(count: int, target: str = "/m{}") -> ServiceSpec:
    return web(ContainerSpec("x", mounts=tuple(Mount(target.format(number), "data") for number in range(count))))


@pytest.mark.parametrize(
    ("make", "most", "what"),
    [
        (lambda n: placed(preferences=n), PREFERENCES_MAX, "placement preferences"),
        (lambda n: placed(constraints=n), CONSTRAINTS_MAX, "constraints"),
        (mounted, MOUNTS_MAX, "mounts"),
        (lambda n: evolve(web(), ports=tuple(Port(80) for _ in range(n))), PORTS_MAX, "ports"),
        (lambda n: evolve(web(), labels={str(k): "" for k in range(n)}), ENTRIES_MAX, "labels"),
        (lambda n: web(ProcessSpec(("a",), env=("A=",) * n)), ENTRIES_MAX, "environment variables"),
        (lambda n: web(ContainerSpec("x", env=("A=",) * n)), ENTRIES_MAX, "environment variables"),
        (lambda n: web(ProcessSpec(("a",) * n)), ENTRIES_MAX, "arguments"),
        (lambda n: web(ProcessSpec(("a", "{{.Task.Slot}}" * n))), PLACEHOLDERS_MAX, "placeholders"),
        (lambda n: web(ContainerSpec("x", hosts=("a:1.1.1.1",) * n)), ENTRIES_MAX, "hosts"),
        (lambda n: evolve(web(), after=tuple(Dependency(f"s{k}") for k in range(n))), DEPENDENCIES_MAX, "dependencies"),
    ],
)
def test_a_list_may_be_so_long_and_no_longer(make: object, most: int, what: str) -> None:
    assert problems(make(most)) == []  # type: ignore[operator]
    too_long = make(most + 1)  # type: ignore[operator]
    assert problems(too_long) == [f"the service has {most + 1} {what}; {most} are allowed"]


def test_of_one_mistake_that_was_made_many_times_the_first_are_told() -> None:
    wrong = problems(mounted(MOUNTS_MAX, "no-path-{}"))
    assert len(wrong) == PROBLEMS_MAX + 1 and wrong[-1] == "and more"


LONG = "x" * 100_000


@pytest.mark.parametrize(
    "spec",
    [
        evolve(web(), name=LONG),
        evolve(web(), name="é" * 63),
        web(ContainerSpec(LONG)),
        web(ContainerSpec(f"a:{LONG}")),
        web(ContainerSpec(f"a@sha256:{LONG}")),
        web(ContainerSpec(f"A{LONG}/b")),
        web(ContainerSpec("a", mounts=(Mount(LONG), Mount(LONG)))),
        web(ContainerSpec("a", mounts=(Mount(f"/{LONG}", LONG, MountType.BIND),))),
        web(ProcessSpec(("a",), env=(f"={LONG}",), dir=LONG, stop_signal=LONG)),
        web(placement=Placement((LONG, f"{LONG}==a", f"a b{LONG}==a", f"ab==é{LONG}"), (LONG,))),
        web(files=(FileUse(FileKind.SECRET, LONG), FileUse(FileKind.CONFIG, "a", target=f"{LONG}/"))),
        web(ContainerSpec("a"), networks=(NetworkUse(LONG, (LONG,)), NetworkUse(LONG))),
    ],
)
def test_a_refusal_repeats_the_beginning_of_a_long_text_alone(spec: ServiceSpec) -> None:
    wrong = problems(spec)
    assert wrong
    assert all(len(one) < 400 for one in wrong)


@pytest.mark.parametrize("text", [f"{{{{.{LONG}}}}}", f"{{{{{LONG}", f"{{{{index .Service.Labels `{LONG}`}}}}"])
def test_so_does_that_of_a_placeholder(text: str) -> None:
    for runtime in (
        ProcessSpec(("a",), env=(f"{LONG}={{{{.Service.{LONG}}}}} {text}",)),
        ContainerSpec("a", mounts=(Mount(LONG, text, labels={LONG: text}),)),
    ):
        with pytest.raises(template.TemplateError) as refused:
            template.check(web(runtime))
        assert len(str(refused.value)) < 600


def test_a_path_costs_no_more_than_its_length() -> None:
    """Each of its directories was a text of its own: 250 GB for this one."""
    deep = web(ContainerSpec("a", mounts=(Mount("/a" * 500_000, "/b", MountType.BIND),)))
    (wrong,) = problems(deep)
    assert wrong.endswith("has 1000000 characters; no name, path or option may exceed 4096")
    (wrong,) = problems(web(ContainerSpec("a", mounts=(Mount("/a" * 2048, "/b", MountType.BIND),))))
    assert wrong.endswith("a path has 4095 characters at most")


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
    assert not any(problem for spec in make_variants(ServiceSpec, "x", 1) for problem in length_problems(spec))
    specs = list(make_variants(ServiceSpec, "x" * (SPEC_LENGTH_MAX + 1), 1))
    assert len(specs) > 70
    for spec in specs:
        (problem,) = length_problems(spec)
        assert len(problem) < 200


def test_every_list_of_a_spec_has_a_bound() -> None:
    for short, long in zip(make_variants(ServiceSpec, "x", 1), make_variants(ServiceSpec, "x", 30_001), strict=True):
        assert short == long or any(length_problems(long)), short


def test_messages_quote_any_string_briefly() -> None:
    for text in ("x" * (TEXT_LENGTH_MAX - 1), "9" * (TEXT_LENGTH_MAX - 1), "a/" * 2000 + "a", "@ " * 2000):
        for spec in make_variants(ServiceSpec, text, 1):
            assert all(len(problem) < 600 for problem in problems(spec))


def schedule(times: str) -> ServiceSpec:
    return evolve(web(), mode=ReplicatedJob(), schedule=Schedule(times))


def autoscale(high: int, metrics: int = 1) -> ServiceSpec:
    return evolve(web(), autoscale=Autoscale(1, high, (ScaleMetric(Measure.CPU, 70),) * metrics))


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (schedule("*," * 50_000 + "* 0 1 1 *"), "has 100009 characters"),
        (schedule("*/" + "9" * 5000 + " 0 1 1 *"), "has 5010 characters"),
        (schedule("9" * 4000 + " 0 1 1 *"), "is not one of 0 to 59"),
        (autoscale(2_000_000), "at most 1000000 replicas"),
        (autoscale(2, metrics=17), "17 autoscale metrics"),
        (web(ContainerSpec("a", mounts=(Mount("/a", "v" * 256),))), "has 256 characters; 255 are allowed"),
        (web(ContainerSpec("a", hosts=("10.0.0.1" + " a" * 2000,) * 6)), "12000 host names"),
        (web(ContainerSpec("a", dns_search=("a." * 100,) * 5000)), "characters in names, paths and options"),
        (evolve(web(), after=(Dependency("a" * 64),)), "at most 63 characters"),
    ],
)
def test_oversized_value_is_refused(spec: ServiceSpec, message: str) -> None:
    (problem,) = problems(spec)
    assert message in problem and len(problem) < 200


def test_scripts_and_documents_may_be_long() -> None:
    assert problems(evolve(web(ContainerSpec("a", args=(LONG,), env=(f"A={LONG}",))), labels={"a": LONG})) == []


def test_stored_spec_over_a_limit_stays_changeable_and_is_still_validated() -> None:
    stored = evolve(web(ProcessSpec(("a",), dir=f"/{LONG}")), labels={str(k): "" for k in range(ENTRIES_MAX + 2)})
    assert problems(evolve(stored, mode=Replicated(0)), stored) == []
    assert problems(evolve(stored, labels={str(k): "" for k in range(ENTRIES_MAX + 1)}), stored) == []
    assert problems(evolve(stored, mode=Replicated(-1)), stored) == ["replicas is -1; it must be 0 or more"]
    assert any(length_problems(evolve(stored, labels={**stored.labels, "more": ""}), stored))
    assert any(length_problems(evolve(stored, task=TaskSpec(ProcessSpec(("a",), dir=f"/y{LONG[1:]}"))), stored))


def test_many_stored_problems_do_not_hide_a_new_one() -> None:
    stored = mounted(PROBLEMS_MAX + 5, "no-path-{}")
    assert problems(evolve(stored, ports=(Port(0),)), stored) == ["target port 0 is not between 1 and 65535"]
