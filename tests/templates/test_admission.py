"""Tests which templates a manager accepts, and what it concludes from them before any task runs."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import FileNumber, ServiceId, Slot
from swarm.model.objects import ClusterFile
from swarm.model.specs import ContainerSpec, FileReference, Mount, ProcessSpec, RuntimeSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.templates.context import build_sample_context
from swarm.model.templates.files import build_lookup_tables
from swarm.model.templates.specs import expand_spec, validate_templates
from swarm.model.text.templates import TemplateError
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.requests.secrets import create_file
from swarm.wire.messages.secrets import CreateFile
from tests.plan.requests.test_secrets import FilesWorld
from tests.plan.requests.world import NOW, check_spec, web

CONFIG, SECRET = FileKind.CONFIG, FileKind.SECRET


def make_spec(runtime: RuntimeSpec) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(runtime), labels={"tier": "front"})


@pytest.mark.parametrize("kind", FileKind)
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("hunter2\n{{if .Task.ID}}", r"line 2: .*no \{\{end\}\}"),
        ("{{hunter2}}", "known: and, or"),
        ('{{if env "A"}}{{else}}{{with .Task}}{{.hunter2}}{{end}}{{end}}', "known: .Service.ID"),
        ('{{define "a"}}{{.hunter2}}{{end}}{{template "a" .Node}}', "known: .Service.ID"),
        ("{{range $key, $value := .Service.Labels}}{{$value.hunter2}}{{end}}", "a string has no field"),
        ("{{if eq .Task.Slot 1}}hunter2{{end}}", "put the number in quotes"),
        ('{{or .Task.ID (secret "a" "hunter2")}}', "wrong number of arguments"),
        ('{{template "hunter2"}}', "no template with this name"),
        ('{{secret "a"}}{{.Service.Labels.a}}{{range 1000000}}{{end}}', "limited to 30000 steps"),
        ('{{define "a"}}{{template "a"}}{{end}}{{template "a"}}', "nested more than 100 levels"),
    ],
)
def test_bad_file_template_is_refused_on_create_and_update(kind: FileKind, text: str, message: str) -> None:
    world = FilesWorld()
    with pytest.raises(SwarmError, match=f"{kind.value} key: .*{message}") as refused:
        create_file(world.store, CreateFile(kind, "key", text.encode(), {}, "golang"), NOW)
    assert refused.value.code is ErrorCode.INVALID
    assert kind is CONFIG or "hunter2" not in refused.value.text
    world.create(data=text.encode(), kind=kind)  # without a template driver, any content is valid
    with pytest.raises(SwarmError, match=message):
        world.update(None, kind=kind, template="golang")


@pytest.mark.parametrize(
    "text",
    [
        '{{if env "TLS"}}{{secret "key"}}{{.Service.Labels.zone}}{{end}}',
        '{{slice (secret "key") 10 40}} {{index (env "A") 20 | printf "%c"}}',
        '{{$x := "a"}}{{range 2}}{{if eq . 1}}{{$x.Slot}}{{end}}{{$x = $.Task}}{{end}}',
        '{{with or (env "A") 3}}{{if env "A"}}{{len .}}{{else}}{{range .}}{{end}}{{end}}{{end}}',
        '{{define "a"}}{{if .}}{{.Slot}}{{end}}{{end}}{{template "a"}}{{template "a" .Task}}',
        "{{range 1000000}}{{if eq . 3}}{{break}}{{end}}{{end}}",
    ],
)
def test_file_template_that_works_for_some_service_is_accepted(text: str) -> None:
    assert create_file(FilesWorld().store, CreateFile(CONFIG, "conf", text.encode(), {}, "golang"), NOW)


def test_stored_bad_template_does_not_block_its_service_or_a_return_to_it() -> None:
    world = FilesWorld()
    world.apply((Create(ClusterFile(SECRET, "key", FileNumber(1), b"{{bad", template="golang")),))
    world.using(web())
    world.update(None, labels={"owner": "me"})
    check_spec(world.store, evolve(world.spec("web"), labels={"a": "b"}))
    world.update(b"{{.Task.ID}}")
    world.update(b"{{bad")
    with pytest.raises(SwarmError, match="not closed"):
        world.update(b"{{worse")


def test_spec_is_checked_in_branches_that_the_first_task_does_not_take() -> None:
    def validate(branch: str) -> None:
        validate_templates(make_spec(ContainerSpec("a", hostname=f'{{{{if eq .Task.Slot "2"}}}}{branch}{{{{end}}}}')))

    validate("{{.Service.Labels.optional}}")
    with pytest.raises(TemplateError, match=r"hostname: .*\.Task\.Solt is not known"):
        validate("{{.Task.Solt}}")


@pytest.mark.parametrize(("text", "message"), [('{{"\\x00"}}', "NUL character"), ('{{"\\xff"}}', "not valid UTF-8")])
def test_spec_cannot_expand_to_text_that_no_process_accepts(text: str, message: str) -> None:
    with pytest.raises(TemplateError, match=f"argument 2: .*{message}"):
        validate_templates(make_spec(ProcessSpec(("a", text))))


def test_stored_spec_that_is_now_invalid_can_be_changed_while_its_templates_stay() -> None:
    stored = make_spec(ContainerSpec("a:1", hostname='{{"\\x00"}}'))
    validate_templates(make_spec(ContainerSpec("a:2", hostname='{{"\\x00"}}')), stored)
    with pytest.raises(TemplateError):
        validate_templates(make_spec(ContainerSpec("a:1", hostname='a{{"\\x00"}}')), stored)
    labeled = make_spec(ContainerSpec("a", hostname="{{.Service.Labels.tier}}"))
    with pytest.raises(TemplateError, match="no label 'tier'"):
        validate_templates(evolve(labeled, labels={}), labeled)


@pytest.mark.parametrize(
    ("runtime", "warning"),
    [
        (ContainerSpec("a", args=("{{println}}", "{{if false}}{{.Names}}{{end}}", "{{range .Service}}{{end}}")), None),
        (ContainerSpec("a", args=('{{printf "%02s" .Task.Slot}}',)), "only basic placeholders"),
        (ContainerSpec("a", args=('{{index .Service.Labels "zone"}}',)), "only basic placeholders"),
        (ContainerSpec("a", env=("FORMAT={{range .Items}}{{.}}{{end}}",)), None),
        (ContainerSpec("a", env=("PASSWORD=a{{12}}",)), "variable PASSWORD is passed on unchanged"),
    ],
)
def test_text_that_earlier_releases_passed_through_is_still_unchanged(
    runtime: RuntimeSpec, warning: str | None
) -> None:
    spec = make_spec(runtime)
    assert expand_spec(spec, build_sample_context(spec)) == spec
    warnings = [text for text in check_spec(FilesWorld().store, spec) if "unchanged" in text]
    assert [warning in text for text in warnings if warning] == [True] * len(warnings) == [True] * bool(warning)


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ('data-{{printf "%02s" .Task.Slot}}', ["data-03"]),
        ('{{with .Task}}data-{{.Slot}}{{end}}-{{or (index .Service.Labels "zone") "eu"}}', ["data-3-eu"]),
        # The manager does not know the node or the task, so it must not guess a name that depends on them.
        ("data-{{len (print .Task)}}", []),
        ("data-{{with $.Node}}{{.ID}}{{end}}", []),
        ('data-{{index .Task "ID"}}', []),
        ("data-{{range .Task.Secrets}}x{{end}}", []),
        # Admission sees only the first slot, and no node can create a volume with such a name.
        ('data{{if ne .Task.Slot "1"}}{{printf "%0999999d" 1}}{{end}}', []),
    ],
)
def test_manager_predicts_a_volume_name_exactly_or_not_at_all(source: str, names: list[str]) -> None:
    spec = make_spec(ContainerSpec("a", mounts=(Mount("/data", source),)))
    assert list(expand_volume_names(spec, ServiceId("sid"), Slot(3))) == names


@pytest.mark.parametrize(
    "loop",
    [
        "{{range 20000}}{{end}}",
        "{{-\trange 2}}{{end}}",
        '{{define "a"}}{{end}}{{ template "a"}}',
        '{{block "a" 1}}{{end}}',
    ],
)
def test_volume_name_cannot_loop_for_the_slots_that_admission_does_not_expand(loop: str) -> None:
    spec = make_spec(ContainerSpec("a", mounts=(Mount("/data", 'data{{if ne .Task.Slot "1"}}' + loop + "{{end}}"),)))
    with pytest.raises(TemplateError, match="cannot use range, template or block"):
        validate_templates(spec)


def test_volume_names_of_a_task_share_one_budget() -> None:
    mounts = tuple(Mount(f"/{name}", name + "{{range 20000}}{{end}}") for name in "abc")
    assert list(expand_volume_names(make_spec(ContainerSpec("a", mounts=mounts)), ServiceId("sid"), Slot(1))) == ["a"]


def test_target_of_a_secret_takes_precedence_over_the_name_of_another() -> None:
    contents = {FileReference(SECRET, "new", target="key"): b"new", FileReference(SECRET, "key", target="old"): b"old"}
    assert build_lookup_tables(web(), contents)["secret"]["key"] == "new"
