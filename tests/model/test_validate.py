"""What is wrong with a service's spec: each rule by its refusal, and by what it must not refuse."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.rules.validate import TASKS_MAX, problems, settings_problems
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    GenericResource,
    GenericSpec,
    GlobalJob,
    HealthCheck,
    Isolation,
    Mode,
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
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import MountType, Protocol, PublishMode
from swarm.model.versions import DEVICES, SWAP_LIMIT, spec_version


def service(runtime: RuntimeSpec | None = None, mode: Mode | None = None, **task: object) -> ServiceSpec:
    runtime = runtime or ProcessSpec(("sleep", "1"))
    return ServiceSpec("web", TaskSpec(runtime, **task), mode=mode or Replicated())  # type: ignore[arg-type]


def reserving(kind: str, amount: int) -> ResourceRequirements:
    return ResourceRequirements(reservations=Resources(generic=(GenericResource(kind, amount),)))


def limiting(**limits: int) -> ResourceRequirements:
    return ResourceRequirements(limits=Resources(**limits))  # type: ignore[arg-type]


def mounting(*mounts: Mount) -> ContainerSpec:
    return ContainerSpec("nginx", mounts=mounts)


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (service(mode=Replicated(-1)), "replicas is -1; it must be 0 or more"),
        (service(mode=Replicated(TASKS_MAX + 1)), "at most 1000000"),
        (service(mode=ReplicatedJob(1, TASKS_MAX + 1)), "total completions"),
        (service(mode=ReplicatedJob(-1, 1)), "max concurrent is -1"),
        (service(ProcessSpec(("sleep",), stop_signal="SIGBOGUS")), "'SIGBOGUS' is not a signal"),
        (service(ContainerSpec("nginx", stop_signal="RTMIN+")), "is not a signal"),
        (service(ContainerSpec("nginx", stop_signal="RTMIN+31")), "is not a signal"),
        (service(ProcessSpec(("sleep",), stop_signal="65")), "'65' is not a signal"),
        (service(ContainerSpec("nginx", stop_signal="SIGRTMIN+16")), "'SIGRTMIN+16' is not a signal"),
        (service(ContainerSpec("nginx", stop_signal="RTMAX-15")), "'RTMAX-15' is not a signal"),
        (service(ProcessSpec(("sleep",), stop_signal="32")), "'32' is not a signal"),
        (service(ProcessSpec(("sleep",), stop_grace_s=-1.0)), "stop grace period is -1 s"),
        (service(resources=reserving("gpu", 0)), "an amount of 1 or more"),
        (service(restart=RestartPolicy(max_attempts=-1)), "restart attempts is -1"),
        (service(restart=RestartPolicy(delay_s=-1)), "restart delay is -1 s"),
        (service(restart=RestartPolicy(window_s=float("nan"))), "restart window is nan s"),
        (service(placement=Placement(("zone=a",))), "neither '==' nor '!='"),
        (service(placement=Placement(max_replicas=-1)), "replicas per node is -1"),
        (evolve(service(), update=UpdateConfig(parallelism=-1)), "update parallelism is -1"),
        (evolve(service(), rollback=UpdateConfig(max_failure_ratio=1.5)), "rollback failure ratio is 1.5"),
        (evolve(service(), update=UpdateConfig(max_failure_ratio=float("nan"))), "update failure ratio is nan"),
        (evolve(service(mode=GlobalJob()), update=UpdateConfig()), "a job has no rolling update"),
        (evolve(service(), replace_after_s=-1.0), "replace-after is -1 s"),
        (evolve(service(), name=""), "a service needs a name"),
        (evolve(service(), name="w" * 64), "has 64 characters; 63 are allowed"),
        (evolve(service(), name="web-"), "ending with a letter or digit"),
        (evolve(service(), name="wéb"), "use letters, digits"),
        (service(resources=limiting(nano_cpus=999_999)), "at least 0.001 cores"),
        (service(resources=limiting(memory_bytes=(4 << 20) - 1)), "at least 4 MiB"),
        (service(ContainerSpec("nginx"), resources=limiting(memory_bytes=(6 << 20) - 1)), "at least 6 MiB"),
        (service(resources=ResourceRequirements(pids_limit=-1)), "pids limit is -1"),
        (service(ProcessSpec(())), "needs a command"),
        (service(ProcessSpec(("sleep",), env=("=x",))), "is not NAME=VALUE"),
        (service(ProcessSpec(("sleep",), dir="tmp")), "is not an absolute path"),
        (service(GenericSpec("vm")), "generic runtime kind 'vm' is not allowed"),
        (service(GenericSpec("Container")), "generic runtime kind 'Container' is not allowed"),
        (service(ContainerSpec("nginx:")), "nginx:"),
        (service(mounting(Mount("/a", "v1"), Mount("/a", "v2"))), "'/a' is used twice"),
        (service(mounting(Mount("a", "v1"))), "'a' is not an absolute path"),
        (service(mounting(Mount("/a", "b", MountType.BIND))), "needs an absolute path as its source"),
        (service(mounting(Mount("/a", "/b", MountType.BIND, subpath="c"))), "only a named volume has a subpath"),
        (service(mounting(Mount("/a", type=MountType.TMPFS, tmpfs_mode=1 << 32))), "mode 40000000000 is too large"),
        (service(mounting(Mount("/a", type=MountType.TMPFS, options=("uid=www",)))), "'uid=www' has to be a number"),
        (service(ContainerSpec("nginx", dir="/a\0")), "directory '/a\\x00' has a null character"),
        (service(ContainerSpec("nginx", user="a\0")), "user 'a\\x00' has a null character"),
        (service(mounting(Mount("/a", subpath="c"))), "only a named volume has a subpath"),
        (service(mounting(Mount("/a", "vol", subpath="/etc"))), "a relative path that stays in the volume"),
        (service(mounting(Mount("/a", "vol", subpath="b/../../c"))), "a relative path that stays in the volume"),
        (service(ContainerSpec("nginx", health=HealthCheck(interval_s=0.0009))), "health interval is 0.0009 s"),
        (service(ContainerSpec("nginx", health=HealthCheck(timeout_s=-1.0))), "health timeout is -1 s"),
        (service(ContainerSpec("nginx", health=HealthCheck(start_period_s=-1.0))), "health start period is -1 s"),
        (service(ContainerSpec("nginx", health=HealthCheck(retries=-1))), "health retries is -1"),
        (evolve(service(), update=UpdateConfig(delay_s=-1.0)), "update delay is -1 s"),
        (evolve(service(), update=UpdateConfig(monitor_s=-1.0)), "update monitor is -1 s"),
        (evolve(service(), ports=(Port(0, 80),)), "target port 0 is not between 1 and 65535"),
        (evolve(service(), ports=(Port(80, 65536),)), "published port 65536 is not between 0 and 65535"),
        (evolve(service(), ports=(Port(80, 80, mode=PublishMode.INGRESS, address="::1"),)), "cannot have one address"),
        (evolve(service(), ports=(Port(80, 8080), Port(81, 8080))), "published port 8080/tcp is used twice"),
        (evolve(service(), ports=(Port(80, 80, address="::1"), Port(81, 80))), "published port 80/tcp is used twice"),
        (evolve(service(), ports=(Port(80, 80, address="here"),)), "port 80: 'here' is not an IP address"),
        (service(ContainerSpec("nginx", dns=("ns.example",))), "name server 'ns.example' is not an IP address"),
        (service(ContainerSpec("nginx", dns=("::1",) * 4)), "4 name servers; C libraries ask 3"),
        (service(ContainerSpec("nginx", dns_search=("a\nb",))), "is not a domain like corp.example.com"),
        (service(ContainerSpec("nginx", dns_options=("a b",))), "resolver option 'a b' is not valid"),
        (service(ContainerSpec("nginx", isolation=Isolation(ipc="mine"))), "ipc is 'mine'; it can be host or private"),
        (service(ContainerSpec("nginx", isolation=Isolation(gpus="some"))), "gpus is 'some'; write all, a number"),
        (service(ContainerSpec("nginx", isolation=Isolation(runtime="a b"))), "runtime 'a b' is not a name"),
        (
            service(ContainerSpec("nginx", hostname="a", isolation=Isolation(uts="host"))),
            "cannot have the host name 'a'",
        ),
        (service(ContainerSpec("nginx", devices=("/dev/fuse",))), "device '/dev/fuse' is not PATH:PATH_IN_CONTAINER"),
    ],
)
def test_a_wrong_spec_is_refused_by_name(spec: ServiceSpec, words: str) -> None:
    assert len(problems(spec)) == 1 and words in problems(spec)[0]


@pytest.mark.parametrize(
    "spec",
    [
        service(
            mounting(
                Mount("/a", "data"), Mount("/b", "/x", MountType.BIND), Mount("/c", "{{.Task.ID}}", MountType.BIND)
            )
        ),
        service(ContainerSpec("nginx", env=("A=", "B"), health=HealthCheck(interval_s=0.001))),
        service(resources=limiting(nano_cpus=1_000_000, memory_bytes=4 << 20)),
        service(ContainerSpec("nginx"), resources=limiting(memory_bytes=6 << 20)),
        *(
            service(ContainerSpec("nginx", stop_signal=name))
            for name in ("SIGRTMIN+15", "rtmax-14", "RTMIN", "9", "CHLD")
        ),
        *(service(ProcessSpec(("a",), stop_signal=name)) for name in ("SIGRTMIN+16", "RTMAX-30")),
        service(placement=Placement(preferences=("node.labels.zone", "Engine.Labels.rack"))),
        evolve(
            service(),
            ports=(Port(80), Port(81), Port(1, 65_535), Port(65_535, 1), Port(53, 53), Port(53, 53, Protocol.UDP)),
        ),
        evolve(service(), replace_after_s=0.0, update=UpdateConfig(max_failure_ratio=1.0, parallelism=0)),
    ],
)
def test_what_is_just_right_is_taken(spec: ServiceSpec) -> None:
    assert problems(spec) == []


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        (ClusterSettings(task_history_limit=-2), "task history limit is -2"),
        (ClusterSettings(revision_history_limit=0), "revision history limit is 0"),
        (ClusterSettings(heartbeat_period_s=0.05), "heartbeat period is 0.05 s"),
        (ClusterSettings(heartbeat_period_s=3601), "heartbeat period is 3601 s"),
        (ClusterSettings(replace_after_s=-1), "replace-after is -1 s"),
        (ClusterSettings(certificate_expiry_s=3599), "certificate expiry is 3599 s"),
        (ClusterSettings(raft=RaftSettings(snapshot_interval=-1)), "snapshot interval is -1"),
        (ClusterSettings(raft=RaftSettings(kept_entries=-1)), "kept entries is -1"),
    ],
)
def test_wrong_settings_are_refused_by_name(settings: ClusterSettings, words: str) -> None:
    assert len(settings_problems(settings)) == 1 and words in settings_problems(settings)[0]


def test_settings_at_their_limits_are_taken() -> None:
    limits = ClusterSettings(-1, 0.1, 0.0, 3600.0, revision_history_limit=1)
    assert settings_problems(limits) == settings_problems(ClusterSettings()) == []


@pytest.mark.parametrize("signal", ["", "SIGTERM", "term", "usr1", "15", "RTMIN+3", "sigrtmax-1"])
def test_every_spelling_of_a_signal_is_taken(signal: str) -> None:
    assert problems(service(ContainerSpec("nginx", stop_signal=signal))) == []


@pytest.mark.parametrize("mode", [Replicated(0), Replicated(TASKS_MAX), ReplicatedJob(0, 0), GlobalJob()])
def test_nothing_and_very_much_may_be_asked_for(mode: Mode) -> None:
    assert problems(service(mode=mode)) == []


def test_a_swap_limit_needs_a_memory_limit_and_nodes_that_know_it() -> None:
    def task(swap: int | None, memory: int = 1 << 30) -> ServiceSpec:
        resources = ResourceRequirements(limits=Resources(memory_bytes=memory), swap_bytes=swap)
        return ServiceSpec("web", TaskSpec(ProcessSpec(("true",)), resources=resources))

    assert not [*problems(task(0))]
    assert any("needs a memory limit" in text for text in problems(task(0, memory=0)))
    assert any("negative" in text for text in problems(task(-1)))
    assert spec_version(task(0)) == SWAP_LIMIT
    assert spec_version(task(None)) < SWAP_LIMIT


def test_an_older_node_runs_no_task_with_a_device() -> None:
    with_device = ContainerSpec("nginx", devices=("/dev/fuse:/dev/fuse:rwm",))
    assert not problems(service(with_device)) and spec_version(service(with_device)) == DEVICES
