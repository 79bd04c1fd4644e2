"""Tests for building a service spec from command-line flags."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common import parse
from swarm.commands.services.file_flags import load_file_flags
from swarm.commands.services.flags import SERVICE_FLAGS, FlagScope
from swarm.commands.services.spec import build_new_spec, build_scaled_spec, build_updated_spec
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    ContainerSpec,
    GenericResource,
    GenericSpec,
    Global,
    Mount,
    Platform,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    UpdateConfig,
)
from swarm.model.states import (
    FailureAction,
    MountType,
    NetworkMode,
    PidMode,
    PortProtocol,
    RestartCondition,
    UpdateOrder,
)


def process(**flags: Any) -> Any:
    return build_new_spec({"name": "web", **flags}, ["sleep", "9"])


def container(**flags: Any) -> Any:
    return build_new_spec({"name": "web", "image": "nginx:1", **flags}, [])


def test_env_flag_overrides_env_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in `docker run`, comments are skipped, and a bare name takes its value from the command's environment."""
    monkeypatch.setenv("HERE", "home")
    monkeypatch.delenv("AWAY", raising=False)
    first, second = tmp_path / "a.env", tmp_path / "b.env"
    first.write_text("# comment\nA=1\nB=x=y #z\n\nHERE\nAWAY\n")
    second.write_text("  B=2\nC=\n")
    flags = load_file_flags({"env_file": [str(first), str(second)], "env": ["A=typed"]})
    assert flags == {"env": ["B=2", "HERE=home", "C=", "A=typed"]}


def test_bare_env_flag_takes_its_value_from_the_environment(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HERE", "home")
    monkeypatch.delenv("AWAY", raising=False)
    for key in ("env", "env_add"):
        assert load_file_flags({key: ["HERE", "AWAY", "A="]}) == {key: ["HERE=home", "A="]}
        assert "variable AWAY is not set" in capsys.readouterr().err


def test_env_file_value_ends_only_at_a_newline(tmp_path: Path) -> None:
    """Python treats some other characters as line breaks, which used to truncate passwords that contained them."""
    file = tmp_path / "env"
    file.write_bytes("A=a\x0cb\x1cc\u0085d\u2028e \r\nB=2".encode())
    assert load_file_flags({"env_file": [str(file)]}) == {"env": ["A=a\x0cb\x1cc\u0085d\u2028e ", "B=2"]}
    file.write_text("MY PASSWORD=hidden")
    with pytest.raises(SystemExit):
        load_file_flags({"env_file": [str(file)]})


def test_a_command_without_an_image_is_a_process_service() -> None:
    spec = process(replicas=3, env=["A=1", "B=x=y"], workdir="/srv", user="nobody")
    assert spec.mode == Replicated(3)
    assert spec.task.runtime == ProcessSpec(("sleep", "9"), env=("A=1", "B=x=y"), dir="/srv", user="nobody")


def test_image_creates_container_service_with_trailing_arguments() -> None:
    spec = build_new_spec({"name": "web", "image": "nginx:1", "entrypoint": "sh -c 'a b'", "network": ["host"]}, ["x"])
    assert spec.task.runtime == ContainerSpec(
        "nginx:1", command=("sh", "-c", "a b"), args=("x",), network=NetworkMode.HOST
    )


@pytest.mark.parametrize(
    ("flags", "command", "words"),
    [
        ({}, ["x"], "--name"),
        ({"name": "a"}, [], "nothing to run"),
        ({"name": "a", "mode": "globle"}, ["x"], "globle"),
        ({"name": "a", "mode": "global", "replicas": 2}, ["x"], "--replicas"),
        ({"name": "a", "max_concurrent": 2}, ["x"], "--max-concurrent"),
        ({"name": "a", "mount": ["type=bind,source=/a,target=/b"]}, ["x"], "--mount is for containers"),
        ({"name": "a", "tty": True}, ["x"], "--tty is for containers"),
        ({"name": "a", "shm_size": "1g"}, ["x"], "--shm-size is for containers"),
        ({"name": "a", "after": ["db,cache"]}, ["x"], "repeat the flag for each service"),
        ({"name": "a", "payload": b"x"}, ["x"], "--payload is for services that were created with --kind"),
        ({"name": "a", "kind": "python"}, ["x"], "--kind cannot be used with --image or a command"),
        ({"name": "a", "kind": "python", "env": ["A=1"]}, [], "--env has no effect on a third-party executor"),
        ({"name": "a", "env": ["A"]}, ["x"], "write NAME=VALUE"),
        ({"name": "a", "restart_condition": "sometimes"}, ["x"], "any"),
        ({"name": "a", "reserve_memory": "lots"}, ["x"], "--reserve-memory"),
        ({"name": "a", "stop_grace_period": "soon"}, ["x"], "--stop-grace-period"),
        ({"name": "a", "rollback_failure_action": "rollback"}, ["x"], "rollback"),
        ({"name": "a", "placement_pref": ["node.labels.zone"]}, ["x"], "spread="),
    ],
)
def test_invalid_create_flags_are_rejected_with_a_hint(flags: dict[str, Any], command: list[str], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        build_new_spec(flags, command)


def test_jobs_take_their_completions_from_replicas() -> None:
    assert process(mode="replicated-job", replicas=9, max_concurrent=3).mode == ReplicatedJob(3, 9)
    assert process(mode="replicated-job").mode == ReplicatedJob(1, 1)
    assert process(mode="global").mode == Global()


def test_every_policy_flag_reaches_its_field() -> None:
    spec = process(
        reserve_cpu="0.5", reserve_memory="64m", limit_cpu="2", limit_memory="1g", generic_resource=["gpu=2"],
        restart_condition="on-failure", restart_delay="1s", restart_max_attempts=4, restart_window="1m30s",
        replace_after="2s", constraint=["node.role==worker"], placement_pref=["spread=node.labels.zone"],
        platform=["linux/amd64"], replicas_max_per_node=2, publish=["8080:80/udp"],
        update_parallelism=0, update_delay="500ms", update_order="start-first", update_failure_action="rollback",
        update_max_failure_ratio="0.25", update_monitor="3s",
    )  # fmt: skip
    task = spec.task
    assert (task.resources.reservations.nano_cpus, task.resources.reservations.memory_bytes) == (500_000_000, 64 << 20)
    assert (task.resources.limits.nano_cpus, task.resources.limits.memory_bytes) == (2_000_000_000, 1 << 30)
    assert task.resources.reservations.generic == (GenericResource("gpu", 2),)
    assert task.restart.condition is RestartCondition.ON_FAILURE
    assert (task.restart.delay_s, task.restart.max_attempts, task.restart.window_s) == (1.0, 4, 90.0)
    assert spec.replace_after_s == 2.0
    assert task.placement.constraints == ("node.role==worker",)
    assert task.placement.preferences == ("node.labels.zone",)
    assert task.placement.platforms == (Platform("amd64", "linux"),)
    assert task.placement.max_replicas == 2
    assert spec.ports == (Port(target=80, published=8080, protocol=PortProtocol.UDP, is_mode_open=True),)
    assert spec.update == UpdateConfig(0, 0.5, FailureAction.ROLLBACK, 3.0, 0.25, UpdateOrder.START_FIRST)
    assert spec.rollback is None


def test_update_changes_only_the_given_flags() -> None:
    before = process(env=["A=1", "B=2"], label=["x=1"], reserve_cpu="1", restart_delay="9s", update_parallelism=3)
    assert build_updated_spec(before, {}, []) == before
    after = build_updated_spec(before, {"env_add": ["B=3", "C=4"], "env_rm": ["A"], "replicas": 7}, [])
    assert after.task.runtime.env == ("B=3", "C=4")
    assert after.mode == Replicated(7)
    assert after.labels == before.labels and after.update == before.update
    assert after.task.restart == before.task.restart and after.task.resources == before.task.resources


def test_removing_a_missing_entry_is_an_error() -> None:
    with pytest.raises(ValueError, match="no such entry"):
        build_updated_spec(process(env=["A=1"]), {"env_rm": ["B"]}, [])


def test_one_port_of_a_container_may_be_published_twice() -> None:
    twice = process(publish=["8080:80", "8081:80"])
    assert [(port.published, port.target) for port in twice.ports] == [(8080, 80), (8081, 80)]
    again = build_updated_spec(process(publish=["8080:80"]), {"publish_add": ["8081:80", "8080:80"]}, [])
    assert again.ports == twice.ports
    moved = build_updated_spec(twice, {"publish_add": ["8081:90"]}, [])
    assert [(port.published, port.target) for port in moved.ports] == [(8080, 80), (8081, 90)]
    assert build_updated_spec(twice, {"publish_rm": ["80"]}, []).ports == ()
    assert build_updated_spec(twice, {"publish_rm": ["8081:80"]}, []).ports == twice.ports[:1]


def test_a_host_may_have_several_addresses() -> None:
    spec = container(host=["db:10.0.0.5", "db:10.0.0.6", "web=[::1]"])
    assert isinstance(spec.task.runtime, ContainerSpec)
    assert spec.task.runtime.hosts == ("db:10.0.0.5", "db:10.0.0.6", "web:::1")

    def after(rm: str) -> tuple[str, ...]:
        found = build_updated_spec(spec, {"host_rm": [rm]}, []).task.runtime
        assert isinstance(found, ContainerSpec)
        return found.hosts

    assert (after("db"), after("db:10.0.0.5")) == (("web:::1",), ("db:10.0.0.6", "web:::1"))


@pytest.mark.parametrize("spelling", ["80", "80/tcp", "8080:80", "published=8080,target=80"])
def test_a_port_is_removed_by_its_target(spelling: str) -> None:
    before = process(publish=["8080:80", "53:53/udp"])
    assert build_updated_spec(before, {"publish_rm": [spelling]}, []).ports == (
        Port(53, 53, PortProtocol.UDP, is_mode_open=True),
    )
    with pytest.raises(ValueError, match="--publish-rm 81: there is no such entry"):
        build_updated_spec(before, {"publish_rm": ["81"]}, [])


def test_constraint_removal_ignores_whitespace() -> None:
    before = process(constraint=["node.role == worker", "node.labels.a!=b"])
    after = build_updated_spec(before, {"constraint_rm": ["node.role==worker", "node.labels.a != b"]}, [])
    assert after.task.placement.constraints == ()


def test_replace_after_default_restores_the_cluster_setting() -> None:
    before = process(replace_after="2s")
    assert (before.replace_after_s, build_updated_spec(before, {"replace_after": "default"}, []).replace_after_s) == (
        2.0,
        None,
    )


def test_csi_volume_mount_is_parsed() -> None:
    spec = build_new_spec(
        {"name": "web", "image": "nginx", "mount": ["type=cluster,source=pgdata,target=/data,readonly"]}, []
    )
    assert isinstance(spec.task.runtime, ContainerSpec)
    assert spec.task.runtime.mounts == (Mount("/data", "pgdata", MountType.CLUSTER, read_only=True),)


@pytest.mark.parametrize(
    ("source", "is_good"), [("group:fast", True), ("group:", False), ("group:a b", False), ("", False)]
)
def test_csi_mount_source_must_be_a_valid_volume_or_group_name(source: str, is_good: bool) -> None:
    spec = build_new_spec(
        {"name": "web", "image": "nginx", "mount": [f"type=cluster,source={source},target=/data"]}, []
    )
    assert ("is not a valid volume name" in "; ".join(find_spec_problems(spec))) is not is_good


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"generic_resource": ["gpu=1", "gpu=2"]}, "--generic-resource gpu=2: gpu is given twice"),
        ({"publish": ["80:80", "80:81"]}, "--publish 80:81: 80/tcp is given twice"),
        ({"env": ["A=1", "B=1", "A=2"]}, "--env A=2: A is given twice"),
    ],
)
def test_conflicting_entries_with_the_same_name_are_rejected(flags: dict[str, object], words: str) -> None:
    with pytest.raises(ValueError, match=re.escape(words)):
        build_new_spec({"name": "web", **flags}, ["true"])
    assert build_new_spec({"name": "web", "env": ["A=1", "A=1"]}, ["true"]).task.runtime.env == ("A=1",)  # type: ignore[union-attr]


def test_update_can_change_command_or_image_but_not_runtime() -> None:
    assert build_updated_spec(process(), {}, ["top"]).task.runtime.command == ("top",)
    assert build_updated_spec(process(), {"args": "top -b"}, []).task.runtime.command == ("top", "-b")
    assert build_updated_spec(container(), {"image": "nginx:2"}, []).task.runtime.image == "nginx:2"
    with pytest.raises(ValueError, match="runs plain processes"):
        build_updated_spec(process(), {"image": "nginx"}, [])


def test_force_makes_the_task_spec_differ() -> None:
    before = process()
    assert build_updated_spec(before, {"force": True}, []).task.force_update == before.task.force_update + 1


def test_scaling_a_global_service_is_refused() -> None:
    with pytest.raises(ValueError, match="mode global"):
        build_scaled_spec(process(mode="global"), 3)


def test_update_flags_do_not_leak_into_the_rollback_config() -> None:
    spec = process(rollback_parallelism=4)
    assert spec.update is None
    assert spec.rollback == UpdateConfig(parallelism=4, is_order_automatic=True)


def test_flag_keys_are_unique_for_each_command() -> None:
    for command in (FlagScope.CREATE, FlagScope.UPDATE):
        keys = [flag.key for flag in SERVICE_FLAGS if command in flag.on]
        assert len(keys) == len(set(keys))


@pytest.mark.parametrize(
    ("text", "seconds"), [("500ms", 0.5), ("10s", 10), ("1m30s", 90), ("2h", 7200), ("3", 3), ("1.5s", 1.5), ("0", 0)]
)
def test_durations_are_parsed(text: str, seconds: float) -> None:
    assert parse.parse_duration_s(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "s", "1x", "1m 30", "-1s", "1s1", "9" * 400, "9" * 400 + "h"])
def test_invalid_duration_error_shows_an_example(text: str) -> None:
    with pytest.raises(ValueError, match="1m30s"):
        parse.parse_duration_s(text)


@pytest.mark.parametrize(
    ("text", "size"), [("1", 1), ("1k", 1024), ("64MiB", 64 << 20), ("2g", 2 << 30), ("1.5m", 3 << 19), ("7B", 7)]
)
def test_sizes_are_parsed(text: str, size: int) -> None:
    assert parse.parse_size(text) == size


def test_overflowing_size_is_rejected() -> None:
    with pytest.raises(ValueError, match="is not a size"):
        parse.parse_size("9" * 400)


@given(st.text(max_size=12))
def test_no_text_crashes_a_parser(text: str) -> None:
    for parser in (
        parse.parse_duration_s, parse.parse_size, parse.parse_cpus, parse.parse_port, parse.parse_mount,
        parse.parse_generic_resource, parse.parse_placement_preference, parse.parse_platform, parse.parse_security_option,
    ):  # fmt: skip
        try:
            parser(text)
        except ValueError as error:
            assert str(error)


def test_a_security_option_is_replaced_and_removed_by_its_name() -> None:
    made = container(security_opt=["no-new-privileges", "apparmor=web", "label=disable"])
    changed = build_updated_spec(
        made, {"security_opt_add": ["apparmor:db"], "security_opt_rm": ["no-new-privileges"]}, []
    )
    assert changed.task.runtime.security_opt == ("apparmor=db", "label=disable")  # type: ignore[union-attr]  # a container
    with pytest.raises(ValueError, match=r'as in "seccomp=\$\(cat calls.json\)"'):
        container(security_opt=["seccomp=calls.json"])
    profile = container(security_opt=['seccomp={"defaultAction": "SCMP_ACT_ALLOW"}']).task.runtime.security_opt
    assert profile == ('seccomp={"defaultAction":"SCMP_ACT_ALLOW"}',)
    with pytest.raises(ValueError, match="--security-opt is for containers"):
        process(security_opt=["no-new-privileges"])


def test_ports_and_mounts_are_parsed_in_short_and_long_syntax() -> None:
    assert parse.parse_port("80") == Port(80, is_mode_open=True)
    assert parse.parse_port("127.0.0.1:8080:80") == Port(80, 8080, address="127.0.0.1")
    assert parse.parse_port("[::1]:8080:80/udp") == Port(80, 8080, PortProtocol.UDP, address="::1")
    assert parse.parse_port("0.0.0.0:8080:80") == Port(80, 8080, is_mode_open=True)
    assert parse.parse_port("published=8080,target=80,address=10.0.0.5") == Port(80, 8080, address="10.0.0.5")
    with pytest.raises(ValueError, match="use \\[ADDRESS:\\]PUBLISHED:TARGET"):
        parse.parse_port("localhost:8080:80")
    assert parse.parse_port("published=8080,target=80,protocol=udp") == Port(
        80, 8080, PortProtocol.UDP, is_mode_open=True
    )
    assert parse.parse_port("published=8080,target=80,mode=host") == Port(80, 8080)
    assert parse.parse_mount("type=bind,src=/a,dst=/b,readonly") == Mount("/b", "/a", MountType.BIND, read_only=True)
    assert parse.parse_mount("type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=1777") == Mount(
        "/t", type=MountType.TMPFS, tmpfs_size_bytes=1 << 20, tmpfs_mode=0o1777
    )
    assert parse.parse_mount("type=bind,source=/a,target=/b,readonly=false,bind-propagation=rslave").options == (
        "rslave",
    )
    assert parse.parse_mount("type=bind,source=/a,target=/b,bind-nonrecursive,bind-create-src=true").options == (
        "nonrecursive",
        "created",
    )
    assert parse.parse_mount("source=cache,target=/c,volume-home=any").options == ("anywhere",)
    assert parse.parse_mount("source=data,target=/c,volume-subpath=a/b") == Mount("/c", "data", subpath="a/b")
    assert parse.parse_mount(
        'target=/d,volume-driver=local,volume-nocopy,volume-opt=type=nfs,"volume-opt=o=addr=10.0.0.9,rw",volume-label=a=b'
    ) == Mount(
        "/d",
        driver="local",
        driver_options={"type": "nfs", "o": "addr=10.0.0.9,rw"},
        labels={"a": "b"},
        options=("nocopy",),
    )


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("type=bind,target=/a,colour=red", "unknown field 'colour'"),
        ("type=bind,source=/a,target=/b,readonly=flase", "readonly=flase is neither true nor false"),
        ("type=bind,source=/a,target=/b,dst=/c", "target is given twice"),
        ("type=bind,source=/a,target=/b,tmpfs-size=1m", "tmpfs-size cannot be used with type=bind"),
        ("type=tmpfs,target=/b,volume-opt=a=b", "volume-opt cannot be used with type=tmpfs"),
        ("source=a,target=/b,volume-home=w1", "volume-home=w1 is not valid: use any"),
        ("type=bind,\nsource=/a", "new-line"),
    ],
)
def test_invalid_mount_is_rejected(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        parse.parse_mount(text)


def test_third_party_executor_service_has_payload_and_common_settings() -> None:
    made = build_new_spec({"name": "a", "kind": "python", "payload": b"one", "replicas": 3}, [])
    assert (made.task.runtime, made.mode) == (GenericSpec("python", b"one"), Replicated(3))
    assert build_updated_spec(made, {"payload": b"two"}, []).task.runtime == GenericSpec("python", b"two")
    assert build_updated_spec(made, {"label_add": ["x=1"]}, []).task == made.task
    with pytest.raises(ValueError, match="change its --payload"):
        build_updated_spec(made, {}, ["sleep", "9"])


def test_devices_are_replaced_and_removed_by_container_path() -> None:
    before = build_new_spec({"name": "web", "image": "nginx", "device": ["/dev/fuse", "/dev/sda:/dev/xvda:r"]}, [])
    after = build_updated_spec(before, {"device_add": ["/dev/sdb:/dev/xvda"], "device_rm": ["/dev/fuse"]}, [])
    own, changed = before.task.runtime, after.task.runtime
    assert isinstance(own, ContainerSpec) and isinstance(changed, ContainerSpec)
    assert own.devices == ("/dev/fuse:/dev/fuse:rwm", "/dev/sda:/dev/xvda:r")
    assert changed.devices == ("/dev/sdb:/dev/xvda:rwm",)
    with pytest.raises(ValueError, match="is not a device"):
        build_new_spec({"name": "web", "image": "nginx", "device": ["fuse"]}, [])


def test_dns_and_pid_flags_are_set_and_updated() -> None:
    flags = {"name": "web", "image": "nginx", "dns": ["192.0.2.53"], "dns_search": ["a.example"], "pid": "host"}
    before = build_new_spec({**flags, "dns_option": ["timeout:2"]}, [])
    after = build_updated_spec(
        before, {"dns_rm": ["192.0.2.53"], "dns_option_add": ["timeout:3"], "pid": "default"}, []
    )
    own, changed = before.task.runtime, after.task.runtime
    assert isinstance(own, ContainerSpec) and isinstance(changed, ContainerSpec)
    assert (own.dns, own.dns_search, own.dns_options) == (("192.0.2.53",), ("a.example",), ("timeout:2",))
    assert (changed.dns, changed.dns_options) == ((), ("timeout:3",))
    assert (own.pid, changed.pid) == (PidMode.HOST, PidMode.DEFAULT)
    with pytest.raises(ValueError, match="--dns"):
        build_new_spec({"name": "x", "dns": ["192.0.2.53"]}, ["top"])
