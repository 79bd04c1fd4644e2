"""Tests for validating a service spec. Each rule is tested with inputs that it must reject and inputs that it must accept."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.features import Feature
from swarm.model.rules.validate import TASKS_PER_SERVICE_MAX, find_settings_problems, find_spec_problems
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    GenericResource,
    GenericSpec,
    GlobalJob,
    HealthCheck,
    Isolation,
    Mount,
    Placement,
    Port,
    ProcessSpec,
    RaftSettings,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    RuntimeSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import MountType, PortProtocol, PublishMode
from swarm.model.versions import compute_spec_version


def make_spec(runtime: RuntimeSpec | None = None, mode: ServiceMode | None = None, **task: object) -> ServiceSpec:
    runtime = runtime or ProcessSpec(("sleep", "1"))
    return ServiceSpec("web", TaskSpec(runtime, **task), mode=mode or Replicated())  # type: ignore[arg-type]


def make_reservation(kind: str, amount: int) -> ResourceRequirements:
    return ResourceRequirements(reservations=Resources(generic=(GenericResource(kind, amount),)))


def make_limits(**limits: int) -> ResourceRequirements:
    return ResourceRequirements(limits=Resources(**limits))  # type: ignore[arg-type]


def make_container_with_mounts(*mounts: Mount) -> ContainerSpec:
    return ContainerSpec("nginx", mounts=mounts)


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (make_spec(mode=Replicated(-1)), "replicas is -1; it must be 0 or more"),
        (make_spec(mode=Replicated(TASKS_PER_SERVICE_MAX + 1)), "at most 1000000"),
        (make_spec(mode=ReplicatedJob(1, TASKS_PER_SERVICE_MAX + 1)), "total completions"),
        (make_spec(mode=ReplicatedJob(-1, 1)), "max concurrent is -1"),
        (make_spec(ProcessSpec(("sleep",), stop_signal="SIGBOGUS")), "'SIGBOGUS' is not a signal"),
        (make_spec(ContainerSpec("nginx", stop_signal="RTMIN+")), "is not a signal"),
        (make_spec(ContainerSpec("nginx", stop_signal="RTMIN+31")), "is not a signal"),
        (make_spec(ProcessSpec(("sleep",), stop_signal="65")), "'65' is not a signal"),
        (make_spec(ContainerSpec("nginx", stop_signal="SIGRTMIN+16")), "'SIGRTMIN+16' is not a signal"),
        (make_spec(ContainerSpec("nginx", stop_signal="RTMAX-15")), "'RTMAX-15' is not a signal"),
        (make_spec(ProcessSpec(("sleep",), stop_signal="32")), "'32' is not a signal"),
        (make_spec(ProcessSpec(("sleep",), stop_grace_s=-1.0)), "stop grace period is -1 s"),
        (make_spec(resources=make_reservation("gpu", 0)), "amount must be 1 or more"),
        (make_spec(restart=RestartPolicy(max_attempts=-1)), "restart attempts is -1"),
        (make_spec(restart=RestartPolicy(delay_s=-1)), "restart delay is -1 s"),
        (make_spec(restart=RestartPolicy(window_s=float("nan"))), "restart window is nan s"),
        (make_spec(placement=Placement(("zone=a",))), "neither '==' nor '!='"),
        (make_spec(placement=Placement(max_replicas=-1)), "replicas per node is -1"),
        (evolve(make_spec(), update=UpdateConfig(parallelism=-1)), "update parallelism is -1"),
        (evolve(make_spec(), rollback=UpdateConfig(max_failure_ratio=1.5)), "rollback failure ratio is 1.5"),
        (evolve(make_spec(), update=UpdateConfig(max_failure_ratio=float("nan"))), "update failure ratio is nan"),
        (evolve(make_spec(mode=GlobalJob()), update=UpdateConfig()), "jobs do not support rolling updates"),
        (evolve(make_spec(), replace_after_s=-1.0), "replace-after delay is -1 s"),
        (evolve(make_spec(), name=""), "a service needs a name"),
        (evolve(make_spec(), name="w" * 64), "has 64 characters; at most 63 are allowed"),
        (evolve(make_spec(), name="web-"), "ending with a letter or digit"),
        (evolve(make_spec(), name="wéb"), "use letters, digits"),
        (make_spec(resources=make_limits(nano_cpus=999_999)), "at least 0.001 cores"),
        (make_spec(resources=make_limits(memory_bytes=(4 << 20) - 1)), "at least 4 MiB"),
        (make_spec(ContainerSpec("nginx"), resources=make_limits(memory_bytes=(6 << 20) - 1)), "at least 6 MiB"),
        (make_spec(resources=ResourceRequirements(pids_limit=-1)), "pids limit is -1"),
        (make_spec(ProcessSpec(())), "needs a command"),
        (make_spec(ProcessSpec(("sleep",), env=("=x",))), "must have the form NAME=VALUE"),
        (make_spec(ProcessSpec(("sleep",), dir="tmp")), "is not an absolute path"),
        (make_spec(GenericSpec("vm")), "generic runtime kind 'vm' is not allowed"),
        (make_spec(GenericSpec("Container")), "generic runtime kind 'Container' is not allowed"),
        (make_spec(ContainerSpec("nginx:")), "nginx:"),
        (make_spec(make_container_with_mounts(Mount("/a", "v1"), Mount("/a", "v2"))), "'/a' is used twice"),
        (make_spec(make_container_with_mounts(Mount("a", "v1"))), "'a' is not an absolute path"),
        (
            make_spec(make_container_with_mounts(Mount("/a", "b", MountType.BIND))),
            "bind mount must be an absolute path",
        ),
        (
            make_spec(make_container_with_mounts(Mount("/a", "/b", MountType.BIND, subpath="c"))),
            "only a named volume can have a subpath",
        ),
        (
            make_spec(make_container_with_mounts(Mount("/a", type=MountType.TMPFS, tmpfs_mode=1 << 32))),
            "mode 40000000000 is too large",
        ),
        (
            make_spec(make_container_with_mounts(Mount("/a", type=MountType.TMPFS, options=("uid=www",)))),
            "'uid=www' must be a number",
        ),
        (make_spec(ContainerSpec("nginx", dir="/a\0")), "directory '/a\\x00' contains a null character"),
        (make_spec(ContainerSpec("nginx", user="a\0")), "user 'a\\x00' contains a null character"),
        (make_spec(make_container_with_mounts(Mount("/a", subpath="c"))), "only a named volume can have a subpath"),
        (
            make_spec(make_container_with_mounts(Mount("/a", "vol", subpath="/etc"))),
            "a relative path within the volume",
        ),
        (
            make_spec(make_container_with_mounts(Mount("/a", "vol", subpath="b/../../c"))),
            "a relative path within the volume",
        ),
        (make_spec(ContainerSpec("nginx", health=HealthCheck(interval_s=0.0009))), "health check interval is 0.0009 s"),
        (make_spec(ContainerSpec("nginx", health=HealthCheck(timeout_s=-1.0))), "health check timeout is -1 s"),
        (
            make_spec(ContainerSpec("nginx", health=HealthCheck(start_period_s=-1.0))),
            "health check start period is -1 s",
        ),
        (make_spec(ContainerSpec("nginx", health=HealthCheck(retries=-1))), "health check retry count is -1"),
        (evolve(make_spec(), update=UpdateConfig(delay_s=-1.0)), "update delay is -1 s"),
        (evolve(make_spec(), update=UpdateConfig(monitor_s=-1.0)), "update monitor is -1 s"),
        (evolve(make_spec(), ports=(Port(0, 80),)), "target port 0 must be between 1 and 65535"),
        (evolve(make_spec(), ports=(Port(80, 65536),)), "published port 65536 must be between 0 and 65535"),
        (
            evolve(make_spec(), ports=(Port(80, 80, mode=PublishMode.INGRESS, address="::1"),)),
            "cannot be bound to one address",
        ),
        (evolve(make_spec(), ports=(Port(80, 8080), Port(81, 8080))), "published port 8080/tcp is used twice"),
        (evolve(make_spec(), ports=(Port(80, 80, address="::1"), Port(81, 80))), "published port 80/tcp is used twice"),
        (evolve(make_spec(), ports=(Port(80, 80, address="here"),)), "port 80: 'here' is not an IP address"),
        (make_spec(ContainerSpec("nginx", dns=("ns.example",))), "name server 'ns.example' is not an IP address"),
        (make_spec(ContainerSpec("nginx", dns=("::1",) * 4)), "4 name servers; C libraries use at most 3"),
        (
            make_spec(ContainerSpec("nginx", dns_search=("a\nb",))),
            "is not a valid domain name, such as corp.example.com",
        ),
        (make_spec(ContainerSpec("nginx", dns_options=("a b",))), "resolver option 'a b' is not valid"),
        (
            make_spec(ContainerSpec("nginx", isolation=Isolation(ipc="mine"))),
            "ipc mode is 'mine'; it must be host or private",
        ),
        (
            make_spec(ContainerSpec("nginx", isolation=Isolation(gpus="some"))),
            "invalid GPU request 'some': expected `all`, a number",
        ),
        (make_spec(ContainerSpec("nginx", isolation=Isolation(runtime="a b"))), "runtime 'a b' is not a valid name"),
        (
            make_spec(ContainerSpec("nginx", hostname="a", isolation=Isolation(uts="host"))),
            "cannot set host name 'a'",
        ),
        (
            make_spec(ContainerSpec("nginx", devices=("/dev/fuse",))),
            "device '/dev/fuse' must have the form PATH:PATH_IN_CONTAINER",
        ),
    ],
)
def test_invalid_spec_is_rejected_with_a_reason(spec: ServiceSpec, words: str) -> None:
    assert len(find_spec_problems(spec)) == 1 and words in find_spec_problems(spec)[0]


@pytest.mark.parametrize(
    "spec",
    [
        make_spec(
            make_container_with_mounts(
                Mount("/a", "data"), Mount("/b", "/x", MountType.BIND), Mount("/c", "{{.Task.ID}}", MountType.BIND)
            )
        ),
        make_spec(ContainerSpec("nginx", env=("A=", "B"), health=HealthCheck(interval_s=0.001))),
        make_spec(resources=make_limits(nano_cpus=1_000_000, memory_bytes=4 << 20)),
        make_spec(ContainerSpec("nginx"), resources=make_limits(memory_bytes=6 << 20)),
        *(
            make_spec(ContainerSpec("nginx", stop_signal=name))
            for name in ("SIGRTMIN+15", "rtmax-14", "RTMIN", "9", "CHLD")
        ),
        *(make_spec(ProcessSpec(("a",), stop_signal=name)) for name in ("SIGRTMIN+16", "RTMAX-30")),
        make_spec(placement=Placement(preferences=("node.labels.zone", "Engine.Labels.rack"))),
        evolve(
            make_spec(),
            ports=(Port(80), Port(81), Port(1, 65_535), Port(65_535, 1), Port(53, 53), Port(53, 53, PortProtocol.UDP)),
        ),
        evolve(make_spec(), replace_after_s=0.0, update=UpdateConfig(max_failure_ratio=1.0, parallelism=0)),
    ],
)
def test_spec_at_the_limits_is_accepted(spec: ServiceSpec) -> None:
    assert find_spec_problems(spec) == []


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (ClusterSettings(task_history_limit=-2), "task history limit is -2"),
        (ClusterSettings(revision_history_limit=0), "revision history limit is 0"),
        (ClusterSettings(heartbeat_period_s=0.05), "heartbeat period is 0.05 s"),
        (ClusterSettings(heartbeat_period_s=3601), "heartbeat period is 3601 s"),
        (ClusterSettings(replace_after_s=-1), "replace-after delay is -1 s"),
        (ClusterSettings(certificate_expiry_s=3599), "certificate expiry is 3599 s"),
        (ClusterSettings(raft=RaftSettings(snapshot_interval=-1)), "snapshot interval is -1"),
        (ClusterSettings(raft=RaftSettings(kept_entries=-1)), "kept entries is -1"),
    ],
)
def test_invalid_settings_are_rejected_with_a_reason(settings: ClusterSettings, words: str) -> None:
    assert len(find_settings_problems(settings)) == 1 and words in find_settings_problems(settings)[0]


def test_settings_at_their_limits_are_accepted() -> None:
    limits = ClusterSettings(-1, 0.1, 0.0, 3600.0, revision_history_limit=1)
    assert find_settings_problems(limits) == find_settings_problems(ClusterSettings()) == []


@pytest.mark.parametrize("signal", ["", "SIGTERM", "term", "usr1", "15", "RTMIN+3", "sigrtmax-1"])
def test_every_form_of_a_signal_name_is_accepted(signal: str) -> None:
    assert find_spec_problems(make_spec(ContainerSpec("nginx", stop_signal=signal))) == []


@pytest.mark.parametrize("mode", [Replicated(0), Replicated(TASKS_PER_SERVICE_MAX), ReplicatedJob(0, 0), GlobalJob()])
def test_zero_and_maximum_task_counts_are_accepted(mode: ServiceMode) -> None:
    assert find_spec_problems(make_spec(mode=mode)) == []


def test_swap_limit_needs_a_memory_limit_and_a_newer_node_version() -> None:
    def task(swap: int | None, memory: int = 1 << 30) -> ServiceSpec:
        resources = ResourceRequirements(limits=Resources(memory_bytes=memory), swap_bytes=swap)
        return ServiceSpec("web", TaskSpec(ProcessSpec(("true",)), resources=resources))

    assert not [*find_spec_problems(task(0))]
    assert any("needs a memory limit" in text for text in find_spec_problems(task(0, memory=0)))
    assert any("negative" in text for text in find_spec_problems(task(-1)))
    assert compute_spec_version(task(0)) == Feature.SWAP_LIMIT
    assert compute_spec_version(task(None)) < Feature.SWAP_LIMIT


def test_task_with_a_device_needs_a_newer_node_version() -> None:
    with_device = ContainerSpec("nginx", devices=("/dev/fuse:/dev/fuse:rwm",))
    assert (
        not find_spec_problems(make_spec(with_device))
        and compute_spec_version(make_spec(with_device)) == Feature.DEVICES
    )
