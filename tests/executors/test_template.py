"""Placeholders: what they stand for, and the words that a wrong one is refused with."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.template import check, expand_file, expand_workload, values_of
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    ContainerSpec,
    FileUse,
    GenericSpec,
    Global,
    GlobalJob,
    Mode,
    Mount,
    NodeDescription,
    Platform,
    ProcessSpec,
    ReplicatedJob,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.model.text.templates import TemplateError, expand


def workload(runtime: RuntimeSpec, slot: int = 3) -> Workload:
    spec = ServiceSpec("web", TaskSpec(runtime), labels={"tier": "front", "com.example/zone": "eu {{.Task.ID}}"})
    description = NodeDescription(hostname="box", platform=Platform("x86_64", "linux"))
    return Workload(
        TaskId("tid"), ServiceId("sid"), RevisionNumber(1), Slot(slot), NodeId("nid"), "box", spec, (), description
    )


VALUES = values_of(workload(ProcessSpec(("x",))))


@pytest.mark.parametrize(("mode", "slot"), [(ReplicatedJob(3, 3), "0"), (GlobalJob(), "nid"), (Global(), "nid")])
def test_the_first_part_of_a_job_has_a_number_as_all_others(mode: Mode, slot: str) -> None:
    """Its slot was the node's id, so that who splits work by slot lost part 0."""
    first = workload(ProcessSpec(("x",)), slot=0)
    assert expand("{{.Task.Slot}}", values_of(evolve(first, spec=evolve(first.spec, mode=mode)))) == slot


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
def test_placeholders(text: str, expanded: str) -> None:
    assert expand(text, VALUES) == expanded


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{{.Service.Nmae}}", ["{{.Service.Nmae}}", ".Service.Name", "join"]),
        ("{{.Foo}}", [".Foo", "known:"]),
        ("{{.Service.Labels.nope}}", ["nope", "tier"]),
        ('{{index .Service.Labels "nope"}}', ["nope", "com.example/zone"]),
        ("{{.Service.Labels}}", ["index"]),
        ("{{.Task.Secrets}}", ["set"]),
        ('{{index (index .Service "Labels") "nope"}}', ["there is no 'nope'", "tier"]),
        ("{{.Service}}", ["set"]),
        ("{{.Service.Name.First}}", ["First"]),
        ("{{}}", ["empty"]),
        ("{{.Task.Slot", ["not closed", '{{"{{"}}']),
        ("{{.Task.Slot | .Task.ID}}", ["after |", '{{"{{"}}']),
        ("{{if .Task.Slot}}x", ["no {{end}}", '{{"{{"}}']),
        ("{{if .Task.Slot}}x{{else}}{{else}}{{end}}", ["two {{else}}"]),
        ("{{if .Task.Slot}}x{{else .Task.ID}}{{end}}", ["else if"]),
        ("{{if .Task.Slot}}x{{else}}{{.Nope}}{{end}}", [".Nope", "known:"]),
        ("{{if}}x{{end}}", ["not complete"]),
        ("x{{end}}", ["{{end}} belongs to no"]),
        ("{{if .Task.ID}}" * 20 + "{{end}}" * 20, ["within each other"]),
        ("{{eq .Task.Slot}}", ["eq compares"]),
        ("{{not}}", ["not takes"]),
        ("{{and}}", ["and takes"]),
        ("{{.Names}}", [".Names", '{{"{{"}}']),
        ("{{printf .Task.Slot}}", ["'printf'"]),
        ("{{.Task.Slot .Task.ID}}", [".Task.ID"]),
        ("{{index .Service.Labels}}", ["index takes"]),
        ("{{index .Service.Name .Service.Name}}", ["index takes"]),
        ("{{join}}", ["join takes"]),
        ("{{join (index .Service.Labels `tier`}}", ["parenthesis"]),
        ("{{(((((((((((((((((((((((.Task.ID}}", ["not complete"]),
        ("{{.Task.Slot + 1}}", ["'+'", '{{"{{"}}']),
        ("{{$x}}", ["'$x'"]),
        ('{{"open}}', ["not closed"]),
    ],
)
def test_refusals_name_the_placeholder(text: str, words: list[str]) -> None:
    with pytest.raises(TemplateError) as refused:
        expand(text, VALUES)
    for word in words:
        assert word in str(refused.value)


def test_slot_of_a_global_task_is_its_node() -> None:
    assert expand("{{.Task.Slot}}", values_of(workload(ProcessSpec(("x",)), slot=0))) == "nid"


def test_process_fields() -> None:
    spec = ProcessSpec(("serve", "--port={{.Task.Slot}}"), env=("A={{.Task.ID}}", "{{.Bad"), dir="/srv/{{.Task.Slot}}")
    runtime = expand_workload(workload(spec)).spec.task.runtime
    assert runtime == ProcessSpec(("serve", "--port=3"), env=("A=tid", "{{.Bad"), dir="/srv/3")


def test_container_fields() -> None:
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


def with_files(runtime: RuntimeSpec) -> Workload:
    files = FileUse(FileKind.SECRET, "db-password", target="password"), FileUse(FileKind.CONFIG, "settings")
    found = workload(runtime)
    task = evolve(found.spec.task, files=files)
    return evolve(found, spec=evolve(found.spec, task=task), files_dir="/run/files/tid")


def test_paths_of_secrets_and_configs() -> None:
    text = '{{index .Task.Secrets "db-password"}} {{.Task.Configs.settings}}'
    assert expand(text, values_of(with_files(ContainerSpec("image")))) == "/run/secrets/password /settings"
    for runtime in (ProcessSpec(("x",)), GenericSpec("other")):
        found = expand(text, values_of(with_files(runtime)))
        assert found == "/run/files/tid/secrets/password /run/files/tid/configs/settings"


def test_secret_that_the_task_does_not_get_is_refused_before_any_node_is_known() -> None:
    command = ("x", '{{index .Task.Secrets "db-passwort"}}')
    with pytest.raises(TemplateError, match=r"the task gets no secret 'db-passwort' \(there is: db-password\)"):
        check(with_files(ProcessSpec(command)).spec)
    with pytest.raises(TemplateError, match=r"the task gets no secret 'db-passwort' \(there is: none\)"):
        check(workload(ProcessSpec(command)).spec)


CONFIG, SECRET = FileUse(FileKind.CONFIG, "settings"), FileUse(FileKind.SECRET, "db-password", target="password")


def rendered(text: str, use: FileUse = CONFIG) -> str:
    runtime = ContainerSpec("image", env=("MODE=slow", "MODE=fast", "WHO={{.Task.Slot}}", "BARE"))
    contents = {CONFIG: b"", SECRET: b"s3cret {{.No}}\xff", use: text.encode()}
    return expand_file(with_files(runtime), use, contents).decode(errors="replace")


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("port={{.Task.Slot}}\nplain } {", "port=3\nplain } {"),
        ('{{secret "password"}}|{{ secret "db-password" }}', "s3cret {{.No}}\ufffd|s3cret {{.No}}\ufffd"),
        ('{{env "MODE"}}{{env "WHO"}}{{env "BARE"}}{{env "NONE"}}', "fast3"),
        ('{{if eq (env "MODE") "fast"}}quick{{else}}slow{{end}}{{/* a remark */}}', "quick"),
        ('{{config "settings" | len}}', None),
    ],
)
def test_a_config_that_is_a_template(text: str, found: str | None) -> None:
    if found is None:
        with pytest.raises(
            ExecutorError, match=r"config settings: .*'len' is not a function; known: .*, env, secret, config"
        ):
            rendered(text)
    else:
        assert rendered(text) == found


def test_what_a_template_cannot_have_is_named_and_no_secret_is_shown() -> None:
    with pytest.raises(ExecutorError, match=r"the task gets no secret 'key' \(there is: db-password, password\)"):
        rendered('{{secret "key"}}')
    with pytest.raises(ExecutorError, match=r"secret db-password: its template has a wrong placeholder$"):
        rendered("hunter2 {{hunter2}}", SECRET)


def test_bad_placeholder_is_an_executor_error_with_its_place() -> None:
    with pytest.raises(ExecutorError, match=r"argument 2: \{\{.Nope\}\}"):
        expand_workload(workload(ProcessSpec(("x", "{{.Nope}}"))))


def test_check_before_any_node_is_known() -> None:
    check(workload(ProcessSpec(("x", "{{.Node.Hostname}} {{.Service.Labels.tier}}"))).spec)
    with pytest.raises(ValueError, match="environment variable A"):
        check(workload(ProcessSpec(("x",), env=("A={{.Service.Labels.nope}}",))).spec)


@given(st.text(alphabet='{}."`()|ab Task.SlotServiceNameindexjoin\\', max_size=40))
def test_any_text_expands_or_is_refused(text: str) -> None:
    try:
        expanded = expand(text, VALUES)
    except TemplateError:
        return
    assert "{{" in text or expanded == text


@given(st.text(max_size=20).filter(lambda text: "{{" not in text))
def test_inserted_text_is_not_expanded_again(text: str) -> None:
    values = {"Service": {"Name": text + "{{.Service.Name}}"}}
    assert expand("<{{.Service.Name}}>", values) == f"<{text}{{{{.Service.Name}}}}>"
