"""Tests container-specific features: mounts, ports, limits and terminals. Uses a real engine."""

from __future__ import annotations

import gc
import re
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, LogOptions, Stream, Workload
from swarm.executors.docker.output import LogBuffer
from swarm.model.specs import ContainerSpec, GenericResource, Isolation, Mount, Port, ResourceRequirements, Resources
from swarm.model.states import MountType, NetworkMode, PortProtocol
from tests.executors.docker.world import DockerHarness, inspect, prepared_controller, sh, started_controller

pytestmark = pytest.mark.needs("engine")


async def output(harness: DockerHarness, workload: Workload) -> list[str]:
    async with started_controller(harness, workload) as (controller, _):
        await controller.wait()
        return [line.data.decode() async for line in controller.logs(LogOptions())]


async def test_spec_settings_take_effect_inside_container(harness: DockerHarness, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("from the host\n")
    for path, mode in ((tmp_path, 0o755), (tmp_path / "file", 0o644)):
        path.chmod(mode)
    script = """
echo "$A $DOCKER_RESOURCE_GPU"; pwd; id -u; id -G; hostname; cat /bound/file; touch /bound/x 2>&1
touch /scratch/x && /bin/busybox stat -c %a /scratch; grep -c ' /scratch .*size=1024k' /proc/mounts
touch /vol/x 2>&1; touch /y 2>&1; ulimit -n; grep -E 'db|cache' /etc/hosts | sort; cat /proc/1/comm
cat /proc/sys/net/ipv4/ip_unprivileged_port_start"""
    spec = sh(
        harness,
        script,
        env=("A={{.Service.Name}}",),
        dir="/proc",
        user="1234:99",
        groups=("77",),
        hostname="{{.Service.Name}}-{{.Task.Slot}}",
        mounts=(
            Mount("/bound", str(tmp_path), MountType.BIND, read_only=True),
            Mount("/scratch", type=MountType.TMPFS, tmpfs_size_bytes=1 << 20, tmpfs_mode=0o1777),
            Mount("/vol"),
        ),
        read_only=True,
        hosts=("10.0.0.1 db", "cache:10.0.0.2"),
        ulimits=("nofile=123:456",),
        sysctls={"net.ipv4.ip_unprivileged_port_start": "7"},
    )
    workload = evolve(harness.container(spec), generic=(GenericResource("gpu", 1, ("g0",)),))
    found = await output(harness, workload)
    assert found[:5] == ["web g0", "/proc", "1234", "99 77", "web-1"]
    assert found[5] == "from the host"
    assert "Read-only" in found[6]
    assert found[7:9] == ["1777", "1"]
    assert "Permission denied" in found[9]  # an anonymous volume belongs to root
    assert "Read-only" in found[10]
    assert found[11] == "123"
    assert [line.split() for line in found[12:14]] == [["10.0.0.1", "db"], ["10.0.0.2", "cache"]]
    assert found[14:] == ["sh", "7"]


async def test_image_command_is_replaced_or_given_arguments(harness: DockerHarness) -> None:
    assert await output(harness, harness.container(ContainerSpec(harness.image, args=("echo", "only args")))) == [
        "only args"
    ]
    both = ContainerSpec(harness.image, command=("echo",), args=("with", "{{.Names}}"))
    assert await output(harness, harness.container(both)) == ["with {{.Names}}"]


async def test_limits_and_capabilities_are_applied(harness: DockerHarness) -> None:
    spec = sh(harness, "sleep 60", cap_add=("NET_ADMIN",), cap_drop=("CHOWN",), init=True)
    requirements = ResourceRequirements(Resources(500_000_000, 32 << 20), pids_limit=20)
    workload = harness.container(spec, resources=requirements)
    async with prepared_controller(harness, workload):
        host = (await inspect(harness, workload))["HostConfig"]
        assert (host["CpuQuota"], host["CpuPeriod"]) == (50_000, 100_000)
        assert host["Memory"] == 32 << 20
        assert host["PidsLimit"] == 20
        assert host["Init"] is True
        assert [name.removeprefix("CAP_") for name in host["CapAdd"] + host["CapDrop"]] == ["NET_ADMIN", "CHOWN"]


async def test_host_device_is_mapped_to_container_path(harness: DockerHarness) -> None:
    spec = sh(harness, "head -c 3 /dev/empty | wc -c", devices=("/dev/zero:/dev/empty:r",))
    assert await output(harness, harness.container(spec)) == ["3"]


def probe_all_capabilities() -> str:
    """Return a skip reason if this host cannot grant every kernel capability, as is common on CI virtual machines."""
    last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
    bounds = re.search(r"CapBnd:\s*(\w+)", Path("/proc/self/status").read_text())
    has_all = bounds is not None and int(bounds[1], 16) == (1 << last + 1) - 1
    return "" if has_all else "this machine lacks capabilities that privileged containers have"


@pytest.mark.needs(probe=probe_all_capabilities)
async def test_only_privileged_container_can_mount_file_systems(harness: DockerHarness) -> None:
    script = "mount -t tmpfs x /mnt 2>/dev/null && echo yes || echo no"
    plain, privileged = (sh(harness, script, isolation=Isolation(privileged=given)) for given in (False, True))
    assert await output(harness, harness.container(plain)) == ["no"]
    assert await output(harness, harness.container(privileged)) == ["yes"]


async def test_security_options_are_enforced(harness: DockerHarness) -> None:
    profile = '{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}'
    script = "grep NoNewPrivs /proc/self/status; mkdir /new 2>&1"
    spec = sh(harness, script, security_opt=("no-new-privileges=true", f"seccomp={profile}"))
    found = await output(harness, harness.container(spec))
    assert found[0].split() == ["NoNewPrivs:", "1"]
    assert "Operation not permitted" in found[1]


async def test_oom_kill_is_reported_in_exit_detail(harness: DockerHarness) -> None:
    script = "tail /dev/zero"
    workload = harness.container(sh(harness, script), resources=ResourceRequirements(Resources(0, 16 << 20)))
    async with started_controller(harness, workload) as (controller, _):
        exit = await controller.wait()
        assert exit.code == 137
        assert "memory limit" in exit.detail


async def test_volume_with_driver_options_is_created_and_outlives_task(harness: DockerHarness) -> None:
    name = f"swarm-test-{harness.ids.new()}"
    options = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}
    mount = Mount("/vol", name, labels={"slot": "{{.Task.Slot}}"}, driver_options=options)
    api = harness.engine.api
    try:
        assert await output(
            harness, harness.container(sh(harness, "echo x > /vol/x; cat /vol/x", mounts=(mount,)))
        ) == ["x"]
        volume = await trio.to_thread.run_sync(api.inspect_volume, name)
        assert volume["Options"] == options
        assert volume["Labels"] == {"slot": "1"}
    finally:
        await trio.to_thread.run_sync(api.remove_volume, name)


async def test_anonymous_volumes_are_removed_with_container(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "true", mounts=(Mount("/vol"),)))
    async with started_controller(harness, workload):
        name = (await inspect(harness, workload))["Mounts"][0]["Name"]
    volumes = await trio.to_thread.run_sync(harness.engine.api.volumes)
    assert name not in {volume["Name"] for volume in volumes["Volumes"] or []}


async def test_ports_are_bound_and_reported(harness: DockerHarness) -> None:
    ports = (Port(80), Port(53, 0, PortProtocol.UDP))
    script = "mkdir /w; echo page > /w/x; httpd -p 80 -h /w; echo it listens; sleep 60"
    async with started_controller(harness, harness.container(sh(harness, script), ports=ports)) as (
        controller,
        running,
    ):
        assert (await anext(controller.logs(LogOptions(follow=True)))).data == b"it listens"
        assert [(port.target, port.protocol) for port in running.ports] == [(53, "udp"), (80, "tcp")]
        stream = await trio.open_tcp_stream("127.0.0.1", running.ports[1].published)
        await stream.send_all(b"GET /x HTTP/1.0\r\n\r\n")
        reply = b"".join([part async for part in stream])
        await stream.aclose()
        assert reply.endswith(b"page\n")
        assert (await controller.start()).ports == running.ports


async def test_host_network_reports_target_ports_as_published(harness: DockerHarness) -> None:
    spec = sh(harness, "sleep 60", network=NetworkMode.HOST)
    async with started_controller(harness, harness.container(spec, ports=(Port(8080),))) as (_, running):
        assert [(port.target, port.published) for port in running.ports] == [(8080, 8080)]


async def test_port_conflict_error_names_the_port(harness: DockerHarness) -> None:
    listeners = await trio.open_tcp_listeners(0, host="0.0.0.0")
    port = listeners[0].socket.getsockname()[1]
    try:
        async with prepared_controller(
            harness, harness.container(sh(harness, "sleep 60"), ports=(Port(80, port),))
        ) as controller:
            with pytest.raises(ExecutorError, match=str(port)):
                await controller.start()
    finally:
        await listeners[0].aclose()


async def test_shutdown_sends_configured_stop_signal(harness: DockerHarness) -> None:
    script = "trap 'exit 33' USR1; echo up; while :; do sleep 0.05; done"
    async with started_controller(harness, harness.container(sh(harness, script, stop_signal="SIGUSR1"))) as (
        controller,
        _,
    ):
        async for line in controller.logs(LogOptions(follow=True)):
            assert line.data == b"up"
            break
        assert (await controller.shutdown()).code == 33


async def test_tty_merges_stderr_into_stdout(harness: DockerHarness) -> None:
    async with started_controller(harness, harness.container(sh(harness, "tty; echo err >&2", tty=True))) as (
        controller,
        _,
    ):
        await controller.wait()
        lines = [line async for line in controller.logs(LogOptions(tail=5))]
        assert [line.data for line in lines] == [b"/dev/pts/0", b"err"]
        assert {line.stream for line in lines} == {Stream.STDOUT}


async def test_abandoned_log_followers_leak_no_threads(harness: DockerHarness) -> None:
    script = "while :; do echo x; sleep 0.01; done"
    async with started_controller(harness, harness.container(sh(harness, script))) as (controller, _):
        pumps: list[LogBuffer] = []
        for _ in range(5):
            lines = controller.logs(LogOptions(follow=True))
            assert (await anext(lines)).data == b"x"
            assert lines.pump is not None
            pumps.append(lines.pump)
            del lines
        gc.collect()
        for pump in pumps:
            await pump.ended.wait()
        await controller.shutdown()


async def test_follower_attached_before_start_receives_output(harness: DockerHarness) -> None:
    async with prepared_controller(harness, harness.container(sh(harness, "echo hello"))) as controller:
        found: list[bytes] = []

        async def follow() -> None:
            async for line in controller.logs(LogOptions(follow=True)):
                found.append(line.data)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await trio.sleep(0.1)
            await controller.start()
        assert found == [b"hello"]


async def test_unterminated_last_line_is_delivered_after_exit(harness: DockerHarness) -> None:
    """About half the time, the engine ends a followed log stream before that line."""
    for _ in range(5):
        script = "echo up; printf 'no newline'; sleep 0.5"
        async with started_controller(harness, harness.container(sh(harness, script))) as (controller, _):
            assert [line.data async for line in controller.logs(LogOptions(follow=True))] == [b"up", b"no newline"]
            assert [line.data async for line in controller.logs(LogOptions(tail=1))] == [b"no newline"]
