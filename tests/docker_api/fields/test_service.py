"""Tests the conversion of service fields between the spec and Docker's JSON."""

from __future__ import annotations

import json
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, SERVICE_SECTION, parse_service_spec, render_service_spec
from swarm.docker_api.fields.table import FieldMapping, SectionConverter
from swarm.model.codec.plain import dumps
from swarm.model.ids import FileNumber
from swarm.model.specs import (
    ContainerSpec,
    FileReference,
    GenericSpec,
    HealthCheck,
    Mount,
    NetworkAttachment,
    Port,
    ProcessSpec,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FileKind, MountType, NetworkMode, PidMode, PublishMode, RestartCondition
from swarm.runtime.errors import SwarmError
from tests.model.test_plain import arbitrary_instances

FULL: dict[str, Any] = {
    "Name": "web",
    "Labels": {"x": "y"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox:latest",
            "Labels": {"a": "b"},
            "Command": ["sh"],
            "Args": ["-c", "sleep 9"],
            "Hostname": "{{.Node.Hostname}}",
            "Groups": ["audio"],
            "TTY": True,
            "OpenStdin": True,
            "ReadOnly": True,
            "Init": False,
            "Hosts": ["1.2.3.4 db db1"],
            "CapabilityAdd": ["CAP_NET_ADMIN"],
            "CapabilityDrop": ["CAP_CHOWN"],
            "Sysctls": {"net.core.somaxconn": "1024"},
            "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
            "OomScoreAdj": -5,
            "Mounts": [
                {
                    "Type": "bind",
                    "Source": "/a",
                    "Target": "/b",
                    "BindOptions": {"Propagation": "rslave", "NonRecursive": True, "CreateMountpoint": True},
                },
                {
                    "Type": "volume",
                    "Source": "data",
                    "Target": "/c",
                    "ReadOnly": True,
                    "VolumeOptions": {
                        "NoCopy": True,
                        "Labels": {"l": "m"},
                        "DriverConfig": {"Name": "nfs", "Options": {"o": "p"}},
                    },
                },
                {
                    "Type": "tmpfs",
                    "Target": "/d",
                    "TmpfsOptions": {"SizeBytes": 4096, "Mode": 1023, "Options": [["exec"]]},
                },
            ],
            "Privileges": {
                "NoNewPrivileges": True,
                "AppArmor": {"Mode": "disabled"},
                "Seccomp": {"Mode": "custom", "Profile": "eyJhIjoxfQ=="},
                "SELinuxContext": {"Disable": True, "User": "u", "Role": "r", "Type": "t", "Level": "l"},
            },
            "DNSConfig": {"Nameservers": ["1.1.1.1"], "Search": ["example.com"], "Options": ["timeout:2"]},
            "Env": ["A=1"],
            "Dir": "/srv",
            "User": "1000",
            "StopSignal": "SIGINT",
            "StopGracePeriod": 1_500_000_000,
            "Healthcheck": {
                "Test": ["CMD-SHELL", "true"],
                "Interval": 2_000_000_000,
                "Timeout": 3_000_000_000,
                "StartPeriod": 4_000_000_000,
                "StartInterval": 5_000_000_000,
                "Retries": 5,
            },
            "Secrets": [
                {"SecretID": "id-of-pw", "SecretName": "pw", "File": {"Name": "p", "UID": "1", "GID": "2", "Mode": 256}}
            ],
            "Configs": [
                {
                    "ConfigID": "id-of-cf",
                    "ConfigName": "cf",
                    "File": {"Name": "/c", "UID": "0", "GID": "0", "Mode": 292},
                }
            ],
            "Isolation": "default",
        },
        "Resources": {
            "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 67108864, "Pids": 10},
            "Reservations": {
                "NanoCPUs": 100_000_000,
                "MemoryBytes": 33554432,
                "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}],
            },
        },
        "RestartPolicy": {
            "Condition": "on-failure",
            "Delay": 1_000_000_000,
            "MaxAttempts": 3,
            "Window": 60_000_000_000,
        },
        "Placement": {
            "Constraints": ["node.role==manager"],
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
            "MaxReplicas": 2,
            "Platforms": [{"Architecture": "amd64", "OS": "linux"}],
        },
        "Networks": [{"Target": "id-of-back", "Aliases": ["www"]}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
        "ForceUpdate": 7,
        "Runtime": "container",
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "UpdateConfig": {
        "Parallelism": 2,
        "Delay": 1_000_000_000,
        "FailureAction": "rollback",
        "Monitor": 10_000_000_000,
        "MaxFailureRatio": 0.5,
        "Order": "start-first",
    },
    "RollbackConfig": {
        "Parallelism": 0,
        "Delay": 1_000_000_000,
        "FailureAction": "continue",
        "Monitor": 5_000_000_000,
        "MaxFailureRatio": 0.0,
        "Order": "stop-first",
    },
    "EndpointSpec": {
        "Mode": "dnsrr",
        "Ports": [
            {"Name": "http", "Protocol": "udp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"},
        ],
    },
}
"""A service with every field set, in the form that Docker returns."""


class Names:
    """A fake name resolver whose IDs are derived from the names, so that they are readable."""

    def network_id(self, name: str) -> str:
        return f"id-of-{name}"

    def network_name(self, who: str) -> str:
        return who.removeprefix("id-of-")

    def file_id(self, kind: FileKind, name: str) -> str:
        return f"id-of-{name}"

    def file_name(self, kind: FileKind, who: str) -> str:
        return who.removeprefix("id-of-")


NAMES = Names()


def round_trip(spec: ServiceSpec, **changes: Any) -> ServiceSpec:
    """Convert the spec to Docker's JSON, apply `changes` to its `ContainerSpec`, and parse it back as an update."""
    shown = json.loads(json.dumps(render_service_spec(spec, NAMES)))
    shown["TaskTemplate"]["ContainerSpec"].update(changes)
    return parse_service_spec(shown, spec, NAMES)


def test_every_field_round_trips() -> None:
    assert render_service_spec(parse_service_spec(FULL, BLANK_SERVICE_SPEC, NAMES), NAMES) == FULL


def list_missing_keys(section: SectionConverter, shown: Any, path: str = "") -> list[str]:
    """Return the paths of the section's fields that are missing from the JSON."""
    missing = []
    for field in section.fields:
        inner = field.kind if isinstance(field.kind, SectionConverter) else None
        if field.key not in shown:
            missing.append(f"{path}{field.key}")
        elif inner is not None:
            missing += list_missing_keys(inner, shown[field.key], f"{path}{field.key}.")
    return missing


def test_the_example_has_every_field_of_the_table() -> None:
    only_read = FieldMapping("Networks", "task", SERVICE_SECTION.fields[-1].kind)
    assert SERVICE_SECTION.fields[-1] == only_read
    assert list_missing_keys(SERVICE_SECTION, FULL) == [only_read.key]


def specs() -> st.SearchStrategy[ServiceSpec]:
    """Return a strategy for arbitrary specs, in which strings that have a required format are valid."""

    def formed(spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        if not isinstance(runtime, ContainerSpec):
            return evolve(spec, task=evolve(spec.task, networks=()))
        uses = () if runtime.network is NetworkMode.HOST else spec.task.networks
        limits = tuple([f"l{at}={at}:{len(text)}" for at, text in enumerate(runtime.ulimits)])
        return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, ulimits=limits), networks=uses))

    return arbitrary_instances(ServiceSpec).map(formed)


@settings(max_examples=50, deadline=None)
@given(specs())
def test_any_spec_is_unchanged_by_a_round_trip(spec: ServiceSpec) -> None:
    assert round_trip(spec) == spec


def test_an_update_does_not_change_what_the_api_cannot_express() -> None:
    uses = (
        FileReference(FileKind.SECRET, "pw", FileNumber(3)),
        FileReference(FileKind.CONFIG, "cf", FileNumber(2), mode=0o400),
    )
    container = ContainerSpec(
        "nginx",
        registry_auth="key",
        pid=PidMode.HOST,
        security_opt=("apparmor=web", "no-new-privileges=true"),
        mounts=(Mount("/data", "data", options=("external",)),),
    )
    spec = ServiceSpec(
        "web", TaskSpec(container, files=uses), ports=(Port(80, 80, address="127.0.0.1"),), replace_after_s=30.0
    )
    changed = round_trip(
        spec, Image="nginx:2", Privileges=None, Mounts=[{"Type": "volume", "Source": "new", "Target": "/data"}]
    )
    after = evolve(
        container,
        image="nginx:2",
        security_opt=("apparmor=web",),
        mounts=(Mount("/data", "new", options=("external",)),),
    )
    assert changed == evolve(spec, task=evolve(spec.task, runtime=after))


def test_equivalent_forms_from_docker_cli_replace_no_task() -> None:
    """Otherwise a stack would be rolled out again whenever the other CLI deploys it."""
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx"), networks=(NetworkAttachment("back", ("web", "www")),)))
    shown = json.loads(json.dumps(render_service_spec(spec, NAMES)))
    shown["TaskTemplate"]["ContainerSpec"]["Image"] = "nginx:latest"
    shown["TaskTemplate"]["Networks"][0]["Aliases"] = ["www", "web"]
    assert parse_service_spec(shown, spec, NAMES) == spec
    shown["TaskTemplate"]["Networks"][0]["Aliases"] = ["www"]
    assert parse_service_spec(shown, spec, NAMES).task.networks == (NetworkAttachment("back", ("www",)),)


def test_remaining_port_keeps_its_address_when_another_is_removed() -> None:
    """Both ports target the same container port, but only one of them is reachable from other hosts."""
    ports = (Port(80, 8080), Port(80, 8081, address="127.0.0.1"))
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx")), ports=ports)
    shown = json.loads(json.dumps(render_service_spec(spec, NAMES)))
    for kept in ((1,), (0,), (1, 0)):
        sent = {**shown["EndpointSpec"], "Ports": [shown["EndpointSpec"]["Ports"][at] for at in kept]}
        found = parse_service_spec({**shown, "EndpointSpec": sent}, spec, NAMES)
        assert len(found.ports) == len(kept) and set(found.ports) == {ports[at] for at in kept}
    moved = {**shown["EndpointSpec"], "Ports": [{**shown["EndpointSpec"]["Ports"][1], "PublishedPort": 9000}]}
    (port,) = parse_service_spec({**shown, "EndpointSpec": moved}, evolve(spec, ports=ports[1:]), NAMES).ports
    assert port == Port(80, 9000, address="127.0.0.1")


def test_process_is_shown_as_a_container_and_stays_a_process() -> None:
    process = ProcessSpec(("/usr/bin/python3", "-m", "http.server"), env=("A=1",), health=HealthCheck(("CMD", "true")))
    spec = ServiceSpec("web", TaskSpec(process))
    shown = render_service_spec(spec, NAMES)["TaskTemplate"]["ContainerSpec"]
    assert (shown["Image"], shown["Command"], shown["Args"]) == (
        "process.invalid/python3",
        ["/usr/bin/python3"],
        ["-m", "http.server"],
    )
    changed = round_trip(spec, Image="process.invalid/python3:latest", Args=["-V"])
    assert changed.task.runtime == evolve(process, command=("/usr/bin/python3", "-V"))
    created = parse_service_spec(
        {"Name": "p", "TaskTemplate": {"ContainerSpec": {"Image": "process.invalid/x", "Args": ["sleep", "9"]}}},
        BLANK_SERVICE_SPEC,
        NAMES,
    )
    assert created == ServiceSpec("p", TaskSpec(ProcessSpec(("sleep", "9"))), endpoint_mode=EndpointMode.AUTO)


def test_a_task_of_another_executor_keeps_its_payload() -> None:
    spec = ServiceSpec("w", TaskSpec(GenericSpec("wasm", b"payload")))
    assert render_service_spec(spec, NAMES)["TaskTemplate"]["ContainerSpec"]["Image"] == "wasm.invalid/runtime"
    assert round_trip(spec, Image="wasm.invalid/runtime:latest") == spec


def read(**body: Any) -> ServiceSpec:
    template = {"ContainerSpec": {"Image": "nginx", **body.pop("container", {})}, **body.pop("task", {})}
    return parse_service_spec({"Name": "web", "TaskTemplate": template, **body}, BLANK_SERVICE_SPEC, NAMES)


def test_missing_fields_get_dockers_defaults() -> None:
    spec = read(
        UpdateConfig={},
        EndpointSpec={"Ports": [{"TargetPort": 80}]},
        container={"Mounts": [{"Source": "/a", "Target": "/b"}]},
    )
    assert spec.update == UpdateConfig(parallelism=0, is_order_automatic=True)
    assert spec.ports == (Port(80, mode=PublishMode.HOST, is_mode_open=True),)
    assert isinstance(spec.task.runtime, ContainerSpec) and spec.task.runtime.mounts == (
        Mount("/b", "/a", MountType.BIND),
    )
    assert read() == ServiceSpec("web", TaskSpec(ContainerSpec("nginx")), endpoint_mode=EndpointMode.AUTO)
    assert read(task={"RestartPolicy": {"Condition": "none"}}).task.restart == RestartPolicy(RestartCondition.NONE)


def test_empty_values_and_case_insensitive_keys_are_accepted() -> None:
    empty = {
        "OomScoreAdj": 0,
        "Privileges": {"CredentialSpec": None, "SELinuxContext": None},
        "DNSConfig": {},
        "Mounts": None,
    }
    assert read(container=empty, Foo=[], labels={"a": "b"}) == evolve(read(), labels={"a": "b"})


def test_host_network_maps_to_dockers_host_network() -> None:
    spec = read(task={"Networks": [{"Target": "id-of-host"}]})
    assert isinstance(spec.task.runtime, ContainerSpec) and spec.task.runtime.network is NetworkMode.HOST
    assert render_service_spec(spec, NAMES)["TaskTemplate"]["Networks"] == [{"Target": "id-of-host"}]
    assert read(Networks=[{"Target": "back"}]).task.networks == (NetworkAttachment("back"),)
    with pytest.raises(SwarmError, match="network host cannot be combined with other networks"):
        read(task={"Networks": [{"Target": "host"}, {"Target": "back"}]})


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({"Foo": 1}, "Foo: this setting is not supported here"),
        (
            {"container": {"Mounts": [{"Target": "/a", "ImageOptions": {"Subpath": "x"}}]}},
            "TaskTemplate.ContainerSpec.Mounts[0].ImageOptions.Subpath: this setting is not supported here",
        ),
        ({"container": {"Args": "x"}}, "TaskTemplate.ContainerSpec.Args: x is not a list"),
        (
            {"task": {"Runtime": "plugin"}},
            "TaskTemplate.Runtime: 'plugin' is not supported: only the container runtime is supported",
        ),
        ({"Mode": {"Global": {}, "Replicated": {}}}, "Mode: must specify only one service mode"),
        ({"Mode": {"Replicated": {"Replicas": 1e999}}}, "Mode.Replicated.Replicas: inf is not a 64-bit integer"),
        ({"Labels": {"a": 1}}, "Labels.a: 1 is not a string"),
        ({"UpdateConfig": {"Order": "x"}}, "UpdateConfig.Order: x is not one of: stop-first, start-first"),
        ({"TaskTemplate": {}}, "TaskTemplate.ContainerSpec: mismatched Runtime and *Spec fields"),
        (
            {
                "task": {
                    "Resources": {
                        "Reservations": {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]}
                    }
                }
            },
            "TaskTemplate.Resources.Reservations.GenericResources[0].NamedResourceSpec: a service cannot reserve named resources",
        ),
    ],
)
def test_invalid_field_is_rejected_with_its_path(body: dict[str, Any], text: str) -> None:
    with pytest.raises(SwarmError) as refused:
        read(**body)
    assert refused.value.text.startswith(text)


ODD: tuple[Any, ...] = (
    None,
    True,
    -1,
    1 << 70,
    0.5,
    1e999,
    "",
    "x",
    "\ud800",
    [],
    [[]],
    [None],
    ["x"],
    {},
    {"a": 1},
    {"\ud800": "a"},
)


def list_json_slots(value: Any) -> list[tuple[Any, Any]]:
    """Return a (container, key or index) pair for every item nested in a JSON value."""
    found = []
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        found.append((value, key))
        if isinstance(item, dict | list):
            found += list_json_slots(item)
    return found


def test_any_odd_value_in_any_field_is_refused_or_stored() -> None:
    for at in range(len(list_json_slots(FULL))):
        for odd in ODD:
            body = json.loads(json.dumps(FULL))
            place, key = list_json_slots(body)[at]
            place[key] = odd
            try:
                spec = parse_service_spec(body, BLANK_SERVICE_SPEC, NAMES)
            except SwarmError as refused:
                refused.text.encode()
            else:
                dumps(spec, ServiceSpec)
