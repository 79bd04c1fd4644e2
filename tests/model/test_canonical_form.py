"""Tests that equivalent forms of a value never cause a task to be replaced. Covers every field of a spec, with the
forms that clients send.
"""

from __future__ import annotations

from typing import Any, Final

import pytest
from attrs import evolve, fields
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarm.model.canonical_form import canonicalize_spec, has_equivalent_tasks, keep_stored_notation
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    NO_ENTRYPOINT,
    Autoscale,
    ContainerSpec,
    CronSchedule,
    Dependency,
    FileReference,
    GenericResource,
    GenericSpec,
    HealthCheck,
    Isolation,
    LogDriver,
    Members,
    MetricKind,
    Mount,
    NetworkAttachment,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    Replicated,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    Route,
    ScaleMetric,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import (
    EndpointMode,
    FileKind,
    MountType,
    NetworkMode,
    PidMode,
    PortProtocol,
    UpdateOrder,
)
from tests.examples import examples
from tests.model.test_plain import arbitrary_instances

SECRET: Final = FileReference(FileKind.SECRET, "pw")
CONFIG: Final = FileReference(FileKind.CONFIG, "motd", target="/etc/motd")
GPU, FPGA = GenericResource("gpu", 2), GenericResource("fpga", 1)
DIGEST: Final = "@sha256:" + "a" * 64

COMMON: Final[dict[str, list[Any]]] = {
    "env": [("B=2", "A=1"), ("A=1", "B=2"), ("A=0", "B=2", "A=1"), ("A=2", "B=2"), ("A=1", "B=2", "A=2"), ()],
    "dir": ["/srv", "/srv/", "/srv//.", "/", ""],
    "user": ["1000", "root", ""],
    "stop_signal": ["SIGUSR1", "usr1", "10", "SIGUSR2", ""],
    "stop_grace_s": [10.0, None, 10.0000000001, 0.0, 11.0],
}
CONTAINER: Final = COMMON | {
    "image": ["nginx", "nginx:latest", "docker.io/library/nginx", "docker.io/nginx:latest", "nginx:1", "a/nginx"],
    "command": [("sh", "-c"), ("-c", "sh"), NO_ENTRYPOINT, ()],
    "args": [("a", "b"), ("b", "a"), ()],
    "groups": [("audio", "video"), ("video", "audio"), ("video", "audio", "video"), ("audio",), ()],
    "hostname": ["web", "web2", ""],
    "labels": [{"a": "1", "b": "2"}, {"b": "2", "a": "1"}, {"a": "1"}, {}],
    "mounts": [
        (Mount("/a", "v", subpath="x/y"), Mount("/b", "/b", MountType.BIND)),
        (Mount("/b/", "/b/", MountType.BIND, options=("rprivate",)), Mount("/a", "v", driver="local", subpath="x/y/")),
        (Mount("/a", "v", subpath="./x//y"), Mount("//b", "/b", MountType.BIND)),
        (Mount("/a", "v"), Mount("/b", "/b", MountType.BIND)),
        (Mount("/a", "v", options=(EXTERNAL_VOLUME_OPTION,)), Mount("/b", "/b", MountType.BIND)),
        (Mount("/a", "v", options=(ANYWHERE_VOLUME_OPTION,)), Mount("/b", "/b", MountType.BIND)),
        (Mount("/a", "v"), Mount("/b", "/b", MountType.BIND, options=("rshared",))),
        (Mount("/a", "w"), Mount("/b", "/b", MountType.BIND)),
        (Mount("/a", "v", driver_options={"o": "size=1m"}), Mount("/b", "/b", MountType.BIND)),
        (),
    ],
    "network": [NetworkMode.DEFAULT, NetworkMode.HOST],
    "tty": [False, True],
    "open_stdin": [False, True],
    "read_only": [False, True],
    "init": [None, False, True],
    "hosts": [
        ("db:10.0.0.5", "six:::1"),
        ("::1  six", "10.0.0.5 db"),
        ("six:0:0::1", "db:10.0.0.5", "db:10.0.0.5"),
        ("db:10.0.0.6", "six:::1"),
        ("db:10.0.0.6", "db:10.0.0.5", "six:::1"),
        ("db:10.0.0.5", "db:10.0.0.6", "six:::1"),
        (),
    ],
    "cap_add": [("NET_ADMIN", "SYS_TIME"), ("CAP_SYS_TIME", "cap_net_admin"), ("SYS_TIME",), ()],
    "cap_drop": [("ALL",), ("all", "ALL"), ("CHOWN",), ()],
    "sysctls": [{"net.core.somaxconn": "1024"}, {"net.core.somaxconn": "512"}, {}],
    "ulimits": [("nofile=5", "core=0:1"), ("core=0:1", "nofile=5:5"), ("nofile=5:6", "core=0:1"), ("nofile=1k",), ()],
    "health": [
        HealthCheck(("CMD-SHELL", "true"), 60.0),
        HealthCheck(("CMD-SHELL", "true"), 60.00000000001),
        HealthCheck(("CMD", "true"), 60.0),
        HealthCheck(("NONE",)),
        None,
    ],
    "registry_auth": ["", "e30="],
    "security_opt": [
        ("label=disable", "apparmor=web"),
        ("apparmor=web", "label=disable", "no-new-privileges=false"),
        ("apparmor=web", "label=disable", "no-new-privileges=true"),
        (),
    ],
    "pid": [PidMode.DEFAULT, PidMode.HOST],
    "dns": [("::1", "1.1.1.1"), ("0::1", "1.1.1.1"), ("1.1.1.1", "::1"), ()],
    "dns_search": [("a", "b"), ("b", "a"), ()],
    "dns_options": [("timeout:2", "rotate"), ("rotate", "timeout:2"), ("rotate",), ()],
    "oom_score_adj": [0, 5],
    "cpuset": ["", "0", "0-1"],
    "isolation": [Isolation(), Isolation(privileged=True), Isolation(ipc="host"), Isolation(gpus="all")],
    "devices": [("/dev/a:/dev/a:rwm", "/dev/b:/dev/c:r"), ("/dev/b:/dev/c:r", "/dev/a:/dev/a:mrw"), ("/dev/a:/dev/a:r",), ()],
}  # fmt: skip
PROCESS: Final = COMMON | {"command": [("a", "b"), ("b", "a")], "health": CONTAINER["health"]}
GENERIC: Final = {"kind": ["vm", "VM", "wasm"], "payload": [b"x", b"y"]}
TASK: Final[dict[str, list[Any]]] = {
    "resources": [
        ResourceRequirements(Resources(500_000_000), Resources(generic=(GPU, FPGA)), 10),
        ResourceRequirements(Resources(500_000_000), Resources(generic=(FPGA, GPU)), 10),
        ResourceRequirements(Resources(500_000_000), Resources(generic=(GPU,)), 10),
        ResourceRequirements(Resources(500_000_000), Resources(generic=(FPGA, GPU)), 10, swap_bytes=0),
        ResourceRequirements(),
    ],
    "restart": [RestartPolicy(delay_s=1.1), RestartPolicy(delay_s=1 + 0.1 + 1e-12), RestartPolicy()],
    "placement": [
        Placement(("node.role==manager", "node.labels.a!=b"), ("node.labels.zone",), (Platform("amd64", "linux"),)),
        Placement(("node.labels.a != B", "Node.Role == manager"), ("Node.Labels.zone", "shelf"), (Platform("x86_64", "Linux"),)),
        Placement(("node.role==manager", "node.labels.A!=b"), ("node.labels.zone",), (Platform("amd64", "linux"),)),
        Placement(("node.role==manager", "node.labels.a!=b"), ("node.labels.row",), (Platform("amd64", "linux"),)),
        Placement(("node.role==manager", "node.labels.a!=b"), ("node.labels.zone",), (Platform("arm64", "linux"),)),
        Placement(),
    ],
    "log_driver": [None, LogDriver(), LogDriver("json-file"), LogDriver("", {"max-size": "1m"})],
    "force_update": [0, 1],
    "files": [
        (SECRET, CONFIG),
        (evolve(CONFIG, mode=0o444, uid=0, gid=0), evolve(SECRET, target="pw", mode=0o444)),
        (evolve(SECRET, target="/run/secrets/pw"), evolve(CONFIG, name="MOTD")),
        (evolve(SECRET, target="password"), CONFIG),
        (evolve(SECRET, mode=0o400), CONFIG),
        (evolve(SECRET, number=2), CONFIG),
        (SECRET,),
        (),
    ],
    "networks": [
        (NetworkAttachment("front", ("web", "www")), NetworkAttachment("back")),
        (NetworkAttachment("back"), NetworkAttachment("Front", ("www", "WEB", "www"))),
        (NetworkAttachment("back"), NetworkAttachment("front", ("web",))),
        (),
    ],
}  # fmt: skip
SERVICE: Final[dict[str, list[Any]]] = {
    "name": ["web", "web2"],
    "mode": [Replicated(2), Replicated(3)],
    "labels": [{"a": "1", "b": "2"}, {"b": "2", "a": "1"}, {}],
    "update": [None, UpdateConfig(), UpdateConfig(order=UpdateOrder.START_FIRST)],
    "rollback": [UpdateConfig(delay_s=0.3), UpdateConfig(delay_s=0.1 + 0.2), None],
    "ports": [
        (Port(80, 8080), Port(80, 8081), Port(53, 53, PortProtocol.UDP, address="::1")),
        (Port(53, 53, PortProtocol.UDP, address="0::1"), Port(80, 8081), Port(80, 8080), Port(80, 8080)),
        (Port(80, 8080), Port(80, 8081), Port(53, 53, address="::1")),
        (Port(80, 8080),),
        (),
    ],
    "time_limit_s": [30.0, 30.0000000001, None, 60.0],
    "replace_after_s": [30.0, 30.0000000001, None, 0.0],
    "endpoint_mode": [EndpointMode.DNSRR, EndpointMode.VIP],
    "after": [
        (Dependency("db"), Dependency("import", StartCondition.COMPLETED)),
        (Dependency("Import", StartCondition.COMPLETED), Dependency("db"), Dependency("DB")),
        (Dependency("db", StartCondition.HEALTHY), Dependency("import", StartCondition.COMPLETED)),
        (Dependency("db"),),
        (),
    ],
    "schedule": [
        CronSchedule("0 3 * * mon", deadline_s=0.3),
        CronSchedule(" 0 3  * * MON", deadline_s=0.1 + 0.2),
        CronSchedule("0 4 * * mon", deadline_s=0.3),
        CronSchedule("0 3 * * mon", "Europe/Berlin", deadline_s=0.3),
        None,
    ],
    "autoscale": [
        Autoscale(2, 5, (ScaleMetric(MetricKind.CPU, 70), ScaleMetric(MetricKind.URL, 5, "http://localhost/"))),
        Autoscale(2, 5, (ScaleMetric(MetricKind.URL, 5, "http://localhost/"), ScaleMetric(MetricKind.CPU, 70))),
        Autoscale(2, 6, (ScaleMetric(MetricKind.URL, 5, "http://localhost/"), ScaleMetric(MetricKind.CPU, 70))),
        None,
    ],
    "at_most_one": [False, True],
    "may_complete": [None, False, True],
    "members": [None, Members(), Members(ready=("a",)), Members(verify=("a",))],
    "routes": [
        (Route("a.example", 80, auth="logins", allow=("10.0.0.0/8", "::1/128")), Route("b.example", 80)),
        (
            Route("b.example", 80),
            Route("a.example", 80, auth="Logins", allow=("::1/128", "10.0.0.0/8")),
        ),
        (Route("a.example", 80, auth="logins", auth_number=2, allow=("10.0.0.0/8", "::1/128")), Route("b.example", 80)),
        (Route("a.example", 80, auth="logins", allow=("10.0.0.0/8",)), Route("b.example", 80)),
        (Route("b.example", 80),),
        (),
    ],
}
"""Sample values for each field. `canonicalize_spec` decides which are equivalent, and `SAME` records the expected result."""

SAME: Final = {
    **{"env": 3, "dir": 3, "stop_signal": 3, "stop_grace_s": 3, "image": 4, "groups": 3, "labels": 2, "mounts": 3},
    **{"hosts": 3, "cap_add": 2, "cap_drop": 2, "ulimits": 2, "health": 2, "security_opt": 2, "dns": 2, "devices": 2},
    **{"dns_options": 2, "kind": 2, "resources": 2, "restart": 2, "placement": 2, "log_driver": 2, "files": 3},
    **{
        "networks": 2,
        "update": 2,
        "rollback": 2,
        "ports": 2,
        "replace_after_s": 2,
        "time_limit_s": 2,
        "after": 2,
        "schedule": 2,
        "autoscale": 2,
        "routes": 2,
        "may_complete": 2,
    },
}
"""The number of leading sample values of each field that are equivalent. All other values are distinct."""

RUNTIMES: Final = {ContainerSpec: CONTAINER, ProcessSpec: PROCESS, GenericSpec: GENERIC}


def build_spec(runtime: type, chosen: dict[str, Any]) -> ServiceSpec:
    """Build a spec from these field values. Field names are unique except for `labels`, which containers also have."""
    inner = {name: chosen[name] for name in RUNTIMES[runtime]}
    task = {name: chosen[name] for name in TASK}
    if runtime is not ContainerSpec:
        task |= {"files": (), "networks": ()}
    return ServiceSpec(task=TaskSpec(runtime(**inner), **task), **{name: chosen[name] for name in SERVICE})


def get_sample_values(runtime: type) -> dict[str, list[Any]]:
    """Return the sample values of every field of a service with this runtime."""
    return {**RUNTIMES[runtime], **TASK, **SERVICE}


def test_every_spec_field_has_sample_values() -> None:
    """A new field needs a row here, which forces a decision about the equivalent forms that clients send."""
    for cls, rows in (*RUNTIMES.items(), (TaskSpec, TASK), (ServiceSpec, SERVICE)):
        assert {field.name for field in fields(cls)} - {
            "runtime",
            "task",
            "confinement",
            "image_platforms",
        } == rows.keys(), cls


@pytest.mark.parametrize("runtime", RUNTIMES)
@settings(max_examples=examples(100), deadline=None)
@given(data=st.data())
def test_equivalent_values_never_replace_a_task(runtime: type, data: st.DataObject) -> None:
    rows = {name: found[: SAME.get(name, 1)] for name, found in get_sample_values(runtime).items()}
    one, other = (
        build_spec(runtime, {name: data.draw(st.sampled_from(found)) for name, found in rows.items()}) for _ in "ab"
    )
    assert canonicalize_spec(one) == canonicalize_spec(other) == canonicalize_spec(canonicalize_spec(one))
    assert has_equivalent_tasks(one, other)
    assert keep_stored_notation(other, one) == one


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_distinct_value_of_any_field_is_a_change(runtime: type) -> None:
    first = {name: found[0] for name, found in get_sample_values(runtime).items()}
    stored = build_spec(runtime, first)
    for name, found in get_sample_values(runtime).items():
        for value in found[SAME.get(name, 1) :]:
            wanted = build_spec(runtime, {**first, name: value})
            is_known = runtime is ContainerSpec or name not in ("files", "networks")
            assert (keep_stored_notation(wanted, stored) != stored) is is_known, (name, value)
            assert canonicalize_spec(keep_stored_notation(wanted, stored)) == canonicalize_spec(wanted)


@pytest.mark.parametrize("option", [EXTERNAL_VOLUME_OPTION, ANYWHERE_VOLUME_OPTION])
def test_changed_volume_affinity_option_is_stored_without_replacing_tasks(option: str) -> None:
    def database(*options: str, image: str = "postgres") -> ServiceSpec:
        return ServiceSpec("db", TaskSpec(ContainerSpec(image, mounts=(Mount("/data", "data", options=options),))))

    for wanted, stored in ((database(option), database()), (database(), database(option))):
        assert keep_stored_notation(wanted, stored) == wanted
        assert has_equivalent_tasks(wanted, stored)
    assert not has_equivalent_tasks(database(option), database(image="mysql"))


def test_unchanged_fields_keep_their_stored_form() -> None:
    stored = build_spec(ContainerSpec, {name: found[0] for name, found in get_sample_values(ContainerSpec).items()})
    respelled = {name: found[SAME.get(name, 1) - 1] for name, found in get_sample_values(ContainerSpec).items()}
    assert keep_stored_notation(build_spec(ContainerSpec, {**respelled, "mode": Replicated(9)}), stored) == evolve(
        stored, mode=Replicated(9)
    )


def test_image_digest_is_part_of_the_image_identity() -> None:
    def image(text: str) -> ServiceSpec:
        return ServiceSpec("web", TaskSpec(ContainerSpec(text)))

    assert has_equivalent_tasks(image(f"nginx:1{DIGEST}"), image(f"docker.io/library/nginx:1{DIGEST}"))
    assert not has_equivalent_tasks(image(f"nginx{DIGEST}"), image("nginx"))
    assert not has_equivalent_tasks(image("library:1"), image("docker.io/a/library:1"))


@settings(max_examples=examples(100), deadline=None)
@given(arbitrary_instances(ServiceSpec))
@example(ServiceSpec("web", TaskSpec(ContainerSpec("web", health=HealthCheck(start_interval_s=1e-12)))))
@example(ServiceSpec("web", TaskSpec(ContainerSpec("web")), update=UpdateConfig(delay_s=1e-12)))
@example(ServiceSpec("web", TaskSpec(ContainerSpec("web", hosts=("db\t",)))))
def test_any_stored_spec_has_a_canonical_form(stored: ServiceSpec) -> None:
    """Earlier versions validated specs less strictly, and a single service must not crash a planner."""
    assert canonicalize_spec(canonicalize_spec(stored)) == canonicalize_spec(stored)
    assert keep_stored_notation(stored, stored) == stored
