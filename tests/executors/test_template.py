"""Tests the expansion of template placeholders and the error messages for invalid ones."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.template import build_template_values, expand_file, expand_workload, validate_templates
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    ContainerSpec,
    FileReference,
    GenericSpec,
    Global,
    GlobalJob,
    Mount,
    NodeDescription,
    Platform,
    ProcessSpec,
    ReplicatedJob,
    RuntimeSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.model.text.templates import TemplateError, expand_template


def workload(runtime: RuntimeSpec, slot: int = 3) -> Workload:
    spec = ServiceSpec("web", TaskSpec(runtime), labels={"tier": "front", "com.example/zone": "eu {{.Task.ID}}"})
    description = NodeDescription(hostname="box", platform=Platform("x86_64", "linux"))
    return Workload(
        TaskId("tid"), ServiceId("sid"), RevisionNumber(1), Slot(slot), NodeId("nid"), "box", spec, (), description
    )


VALUES = build_template_values(workload(ProcessSpec(("x",))))


@pytest.mark.parametrize(("mode", "slot"), [(ReplicatedJob(3, 3), "0"), (GlobalJob(), "nid"), (Global(), "nid")])
def test_slot_zero_expands_to_number_only_for_replicated_job(mode: ServiceMode, slot: str) -> None:
    """Regression test: the slot expanded to the node ID, so programs that partition work by slot skipped part 0."""
    first = workload(ProcessSpec(("x",)), slot=0)
    assert (
        expand_template("{{.Task.Slot}}", build_template_values(evolve(first, spec=evolve(first.spec, mode=mode))))
        == slot
    )


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("plain", "plain"),
        ("", ""),
        ("{{.Service.ID}}/{{.Service.Name}}", "sid/web"),
        ("{{ .Node.ID }} {{.Node.Hostname}}", "nid box"),
        ("{{.Node.Platform.Architecture}}-{{.Node.Platform.OS}}", "x86_64-linux"),
        ("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", "tid web.3.tid 3"),
        ("80{{.Task.Slot}}", "803"),
        ("{{.Service.Labels.tier}}", "front"),
        ('{{index .Service.Labels "tier"}}', "front"),
        ("{{index .Service.Labels `tier`}}", "front"),
        ('{{index .Service.Labels "com.example/zone"}}', "eu {{.Task.ID}}"),
        ('{{join "-" .Service.Name .Task.Slot}}', "web-3"),
        ('{{join ", " (index .Service.Labels "tier") "a\\"b"}}', 'front, a"b'),
        ('{{"{{"}}.Names{{"}}"}}', "{{.Names}}"),
        ("a { b } c }} d", "a { b } c }} d"),
        ('{{if eq .Task.Slot "1"}}first{{else}}later{{end}}', "later"),
        ('{{if eq .Task.Slot "1" "3"}}{{.Task.Slot}}{{end}}!', "3!"),
        ('{{if ne .Task.Slot "3"}}a{{else if lt .Task.Slot "4"}}b{{else}}c{{end}}', "b"),
        ('{{if and (not "") (or "" .Task.ID)}}{{if .Service.Labels}}x{{end}}{{end}}', "x"),
        ('{{eq "a" "b"}} {{"b" | eq "b"}} {{.Task.Slot | join "-" "web"}}', "false true web-3"),
        ('a  {{- if ge "b" "a" -}}  b {{ end }} {{if gt "a" "b"}}c{{end}}{{if le "a" "a"}}d{{end}}', "ab  d"),
    ],
)
def test_placeholders_are_expanded(text: str, expanded: str) -> None:
    assert expand_template(text, VALUES) == expanded


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{{.Service.Nmae}}", ["{{.Service.Nmae}}", ".Service.Name"]),
        ("{{.Foo}}", [".Foo", "known:"]),
        ("{{.Service.Labels.nope}}", ["nope", "tier"]),
        ('{{index .Task.Secrets "nope"}}', ["no secret 'nope'"]),
        ('{{index .Service "nope"}}', ["there is no field 'nope'", "Labels"]),
        ("{{.}}", ["whole context is not supported"]),
        ("{{.Service.Name.First}}", ["First"]),
        ("{{}}", ["empty"]),
        ("{{.Task.Slot", ["not closed", '{{"{{"}}']),
        ("{{.Task.Slot | .Task.ID}}", ["followed by a function"]),
        ("{{if .Task.Slot}}x", ["no {{end}}", '{{"{{"}}']),
        ("{{if .Task.Slot}}x{{else}}{{else}}{{end}}", ["two {{else}}"]),
        ("{{if .Task.Slot}}x{{else .Task.ID}}{{end}}", ["else if"]),
        ("{{if}}x{{end}}", ["not complete"]),
        ("x{{end}}", ["{{end}} has no matching"]),
        ("{{if .Task.ID}}" * 40 + "{{end}}" * 40, ["nested conditionals"]),
        ("{{eq .Task.Slot}}", ["`eq` compares"]),
        ("{{not}}", ["`not` requires"]),
        ("{{and}}", ["`and` requires"]),
        ("{{.Names}}", [".Names", '{{"{{"}}']),
        ("{{upper .Task.Slot}}", ["'upper' is not a function", "printf"]),
        ("{{.Task.Slot .Task.ID}}", ["only a function can take arguments"]),
        ("{{index .Service.Name .Service.Name}}", ["`index` takes"]),
        ("{{join}}", ["`join` takes"]),
        ("{{join (index .Service.Labels `tier`}}", ["parenthesis"]),
        ("{{(((((((((((((((((((((((.Task.ID}}", ["parenthesis"]),
        ("{{.Task.Slot + 1}}", ["'+'", '{{"{{"}}']),
        ("{{$x}}", ["'$x'"]),
        ('{{"open}}', ["not closed"]),
    ],
)
def test_invalid_placeholder_error_names_the_problem(text: str, words: list[str]) -> None:
    with pytest.raises(TemplateError) as refused:
        expand_template(text, VALUES)
    for word in words:
        assert word in str(refused.value)


def test_slot_of_global_task_expands_to_node_id() -> None:
    assert expand_template("{{.Task.Slot}}", build_template_values(workload(ProcessSpec(("x",)), slot=0))) == "nid"


def test_process_spec_fields_are_expanded() -> None:
    spec = ProcessSpec(("serve", "--port={{.Task.Slot}}"), env=("A={{.Task.ID}}", "{{.Bad"), dir="/srv/{{.Task.Slot}}")
    runtime = expand_workload(workload(spec)).spec.task.runtime
    assert runtime == ProcessSpec(("serve", "--port=3"), env=("A=tid", "{{.Bad"), dir="/srv/3")


def test_container_spec_fields_are_expanded() -> None:
    spec = ContainerSpec(
        "image-{{.Task.Slot}}",
        command=("run", "{{.Task.Slot}}"),
        args=("{{.Service.Name}}", "{{.Names}} {{.Task.Slot}}", "Host(`{{ normalize .Name }}`)", "{{"),
        env=("HOST={{.Node.Hostname}}",),
        hostname="{{.Service.Name}}-{{.Task.Slot}}",
        labels={"kept": "{{.Task.Slot}}"},
        mounts=(Mount("/t/{{.Task.Slot}}", "v{{.Task.Slot}}", labels={"s": "{{.Task.Slot}}"}),),
    )
    runtime = expand_workload(workload(spec)).spec.task.runtime
    assert runtime == evolve(
        spec,
        command=("run", "3"),
        args=("web", "{{.Names}} {{.Task.Slot}}", "Host(`{{ normalize .Name }}`)", "{{"),
        env=("HOST=box",),
        hostname="web-3",
        mounts=(Mount("/t/3", "v3", labels={"s": "3"}),),
    )


def make_workload_with_files(runtime: RuntimeSpec) -> Workload:
    files = FileReference(FileKind.SECRET, "db-password", target="password"), FileReference(FileKind.CONFIG, "settings")
    found = workload(runtime)
    task = evolve(found.spec.task, files=files)
    return evolve(found, spec=evolve(found.spec, task=task), files_dir="/run/files/tid")


def test_secret_and_config_placeholders_expand_to_paths() -> None:
    text = '{{index .Task.Secrets "db-password"}} {{.Task.Configs.settings}}'
    assert (
        expand_template(text, build_template_values(make_workload_with_files(ContainerSpec("image"))))
        == "/run/secrets/password /settings"
    )
    for runtime in (ProcessSpec(("x",)), GenericSpec("other")):
        found = expand_template(text, build_template_values(make_workload_with_files(runtime)))
        assert found == "/run/files/tid/secrets/password /run/files/tid/configs/settings"


def test_reference_to_unattached_secret_is_rejected_before_scheduling() -> None:
    command = ("x", '{{index .Task.Secrets "db-passwort"}}')
    with pytest.raises(TemplateError, match=r"the task has no secret 'db-passwort' \(available: db-password\)"):
        validate_templates(make_workload_with_files(ProcessSpec(command)).spec)
    with pytest.raises(TemplateError, match=r"the task has no secret 'db-passwort' \(available: none\)"):
        validate_templates(workload(ProcessSpec(command)).spec)


CONFIG, SECRET = (
    FileReference(FileKind.CONFIG, "settings"),
    FileReference(FileKind.SECRET, "db-password", target="password"),
)


def render_file(text: str, use: FileReference = CONFIG) -> str:
    runtime = ContainerSpec("image", env=("MODE=slow", "MODE=fast", "WHO={{.Task.Slot}}", "BARE"))
    contents = {CONFIG: b"", SECRET: b"s3cret {{.No}}\xff", use: text.encode()}
    return expand_file(make_workload_with_files(runtime), use, contents).decode(errors="replace")


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("port={{.Task.Slot}}\nplain } {", "port=3\nplain } {"),
        ('{{secret "password"}}|{{ secret "db-password" }}', "s3cret {{.No}}\ufffd|s3cret {{.No}}\ufffd"),
        ('{{env "MODE"}}{{env "WHO"}}{{env "BARE"}}{{env "NONE"}}', "fast3"),
        ('{{if eq (env "MODE") "fast"}}quick{{else}}slow{{end}}{{/* a remark */}}', "quick"),
        ('{{config "settings" | trim}}', None),
    ],
)
def test_templated_config_is_rendered(text: str, found: str | None) -> None:
    if found is None:
        with pytest.raises(
            ExecutorError, match=r"config settings: .*'trim' is not a function; known: .*, env, secret, config"
        ):
            render_file(text)
    else:
        assert render_file(text) == found


def test_template_errors_name_missing_secret_but_hide_secret_content() -> None:
    with pytest.raises(ExecutorError, match=r"the task has no secret 'key' \(available: db-password, password\)"):
        render_file('{{secret "key"}}')
    with pytest.raises(ExecutorError, match=r"secret db-password: line 1: unknown function; (?!.*hunter2)"):
        render_file("hunter2 {{hunter2}}", SECRET)


def test_bad_placeholder_raises_executor_error_with_location() -> None:
    with pytest.raises(ExecutorError, match=r"argument 2: \{\{.Nope\}\}"):
        expand_workload(workload(ProcessSpec(("x", "{{.Nope}}"))))


def test_placeholders_are_validated_before_scheduling() -> None:
    validate_templates(workload(ProcessSpec(("x", "{{.Node.Hostname}} {{.Service.Labels.tier}}"))).spec)
    with pytest.raises(ValueError, match="environment variable A"):
        validate_templates(workload(ProcessSpec(("x",), env=("A={{.Service.Labels.nope}}",))).spec)


@given(st.text(alphabet='{}."`()|ab Task.SlotServiceNameindexjoin\\', max_size=40))
def test_any_text_expands_or_is_refused(text: str) -> None:
    try:
        expanded = expand_template(text, VALUES)
    except TemplateError:
        return
    assert "{{" in text or expanded == text


@given(st.text(max_size=20).filter(lambda text: "{{" not in text))
def test_inserted_text_is_not_expanded_again(text: str) -> None:
    values = {"Service": {"Name": text + "{{.Service.Name}}"}}
    assert expand_template("<{{.Service.Name}}>", values) == f"<{text}{{{{.Service.Name}}}}>"
