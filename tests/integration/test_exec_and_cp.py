"""Tests `swarm exec`, `run`, `cp` and `port-forward` from one real daemon into the process and container tasks of another."""

from __future__ import annotations

import json
import os
import pty
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Start a manager, and a worker that runs a process task."""
    with local_cluster() as found:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("DOCKER_HOST", "unix:///nowhere/docker.sock")  # only the manager has no engine
            found.start("m")
        found.start("w", "worker")
        found.run(
            "svc", "create", "--name", "web", "--constraint", "node.role==worker", "--", "sleep", "1000", node="m"
        )
        yield found
        found.run("svc", "rm", "web", node="m")


@pytest.fixture(scope="module")
def containers(cluster: LocalCluster, busybox_image: str) -> Iterator[str]:
    """Start a container service on another worker and provide its name."""
    cluster.start("d", "worker", "--executor", "docker")
    flags = ["--name", "box", "--image", busybox_image, "--stop-grace-period", "0s"]
    flags += ["--mount", "type=tmpfs,target=/app/cache"]
    cluster.run("svc", "create", *flags, "--", "sleep", "1000", node="m")
    yield "box"
    cluster.run("svc", "rm", "box", node="m")


def command(cluster: LocalCluster, *words: str) -> list[str]:
    """Return the command line that runs `swarm WORDS` against the manager."""
    return [
        sys.executable,
        "-m",
        "swarm",
        words[0],
        "--socket",
        str(cluster.directory / "m" / "swarm.sock"),
        *words[1:],
    ]


def run(cluster: LocalCluster, *words: str, input: bytes = b"") -> tuple[int, bytes, bytes]:
    done = subprocess.run(command(cluster, *words), input=input, capture_output=True, timeout=120)
    return done.returncode, done.stdout, done.stderr


def check_program(cluster: LocalCluster, name: str) -> None:
    script = "cat; echo $MORE; echo no >&2; exit 9"
    assert run(cluster, "exec", "-i", "-e", "MORE=x", name, "sh", "-c", script, input=b"in ") == (9, b"in x\n", b"no\n")
    code, output, _ = run(cluster, "exec", name, "--", "sh", "-c", "head -c 30000000 /dev/zero")
    assert (code, len(output)) == (0, 30_000_000)


def check_terminal(cluster: LocalCluster, name: str, verb: str = "exec") -> None:
    terminal, theirs = pty.openpty()
    words = command(cluster, verb, "-it", name, "sh", "-c", "read a; echo got-$a; exit 3")
    running = subprocess.Popen(["setsid", "--ctty", *words], stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    os.write(terminal, b"word\n")
    seen = b""
    try:
        while data := os.read(terminal, 1000):
            seen += data
    except OSError:
        pass  # reading a closed terminal raises an error
    code = running.wait(60)
    os.close(terminal)
    assert code == 3
    assert b"got-word" in seen


def check_detach_keys_reach_the_program(cluster: LocalCluster, name: str, verb: str) -> None:
    """Check that Ctrl-P arrives before the next key is typed, and that Ctrl-Q after it does not end the session."""
    script = "stty raw -echo; for key in 1 2; do echo ready; dd bs=1 count=1 2>/dev/null | od -An -tx1; done"
    ours, theirs = pty.openpty()
    with subprocess.Popen(
        command(cluster, verb, "-it", name, "sh", "-c", script), stdin=theirs, stdout=theirs
    ) as running:
        try:
            seen = b""
            for key, expected in ((b"", b"ready"), (b"\x10", b" 10"), (b"\x11", b" 11")):
                os.write(ours, key)
                while expected not in seen:
                    assert select.select([ours], [], [], 60)[0], f"no {expected!r} in {seen!r}"
                    seen += os.read(ours, 1000)
            assert running.wait(60) == 0
        finally:
            running.kill()
            os.close(ours)
            os.close(theirs)


def check_exec_cleanup(cluster: LocalCluster, name: str) -> None:
    """Check that killing `swarm exec` also stops the exec process."""
    seconds = f"100{os.getpid()}"
    with subprocess.Popen(command(cluster, "exec", name, "sleep", seconds)) as running:
        listing = "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' '"
        wait_until(lambda: f"sleep {seconds}".encode() in run(cluster, "exec", name, "sh", "-c", listing)[1], "it runs")
        running.kill()
    wait_until(
        lambda: f"sleep {seconds}".encode() not in run(cluster, "exec", name, "sh", "-c", listing)[1], "it ended"
    )


def check_files(cluster: LocalCluster, name: str, directory: str, here: Path) -> None:
    (here / "tree" / "inner").mkdir(parents=True)
    (here / "tree" / "inner" / "file").write_text("text")
    (here / "tree" / "link").symlink_to("inner/file")
    assert run(cluster, "cp", str(here / "tree"), f"{name}:{directory}/new")[0] == 0
    # the target exists now, so this copies into it
    assert run(cluster, "cp", str(here / "tree"), f"{name}:{directory}/new")[0] == 0
    assert run(cluster, "cp", f"{name}:{directory}/new", str(here / "back"))[0] == 0
    assert (here / "back" / "tree" / "inner" / "file").read_text() == "text"
    assert (here / "back" / "link").readlink() == Path("inner/file")
    (here / "into").mkdir()
    assert run(cluster, "cp", f"{name}:{directory}/new/inner/.", str(here / "into"))[0] == 0
    assert (here / "into" / "file").read_text() == "text"
    for words in (
        ("nothing", f"{name}:/tmp"),
        (f"{name}:/nothing", "."),
        ("a", "b"),
        (str(here), f"{name}:{directory}/no/such/"),
    ):
        code, _, error = run(cluster, "cp", *words)
        assert code in (1, 2) and error


def test_exec_works_in_a_process_task_on_another_node(cluster: LocalCluster) -> None:
    check_program(cluster, "web")
    check_terminal(cluster, "web.1")
    check_exec_cleanup(cluster, "web")


def test_cp_works_with_a_process_task_on_another_node(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "task").mkdir()
    check_files(cluster, "web", str(tmp_path / "task"), tmp_path)


@pytest.mark.needs("engine")
def test_exec_works_in_a_container_on_another_node(cluster: LocalCluster, containers: str) -> None:
    check_program(cluster, containers)
    check_terminal(cluster, containers)
    check_exec_cleanup(cluster, containers)
    assert run(cluster, "exec", containers, "no-such-program")[0] in (126, 127)


@pytest.mark.needs("engine")
@pytest.mark.parametrize("verb", ["exec", "run"])
def test_engine_does_not_intercept_ctrl_p(cluster: LocalCluster, containers: str, verb: str) -> None:
    check_detach_keys_reach_the_program(cluster, containers, verb)


@pytest.mark.needs("engine")
def test_cp_works_with_a_container_on_another_node(cluster: LocalCluster, containers: str, tmp_path: Path) -> None:
    check_files(cluster, containers, "/bin", tmp_path)


@pytest.mark.needs("engine")
def test_cp_refuses_paths_that_a_tmpfs_hides(cluster: LocalCluster, containers: str, tmp_path: Path) -> None:
    (tmp_path / "app" / "cache").mkdir(parents=True)
    file = tmp_path / "app" / "cache" / "file"
    file.write_text("text")
    assert run(cluster, "exec", containers, "sh", "-c", "ln -s /app/cache /link && echo x >/link/x")[0] == 0
    for source, target in (
        (file, f"{containers}:/dev/shm"),
        (f"{containers}:link/x", tmp_path),
        (tmp_path / "app", f"{containers}:/"),
    ):
        code, _, error = run(cluster, "cp", str(source), str(target))
        assert code == 1 and b"in-memory file system" in error
    code, _, error = run(cluster, "cp", f"{containers}:/app", str(tmp_path / "back"))
    assert code == 0 and b"warning: /app/cache in box" in error


@pytest.mark.needs("engine")
def test_cp_into_a_container_keeps_owners_only_on_request(
    cluster: LocalCluster, containers: str, tmp_path: Path
) -> None:
    file, owner = tmp_path / "file", os.geteuid() or 4321
    file.write_text("text")
    os.chown(file, owner, -1)
    assert run(cluster, "cp", str(file), f"{containers}:/plain")[0] == 0
    assert run(cluster, "cp", "-a", str(file), f"{containers}:/kept")[0] == 0
    assert run(cluster, "exec", containers, "stat", "-c", "%u", "/plain", "/kept")[1].split() == [b"0", b"%d" % owner]


@pytest.mark.needs("engine")
def test_docker_clients_of_a_manager_reach_containers_of_other_nodes(cluster: LocalCluster, containers: str) -> None:
    import docker

    client = docker.DockerClient(base_url=f"unix://{cluster.directory}/m/docker.sock", version="auto")
    try:
        container = client.containers.get(f"{containers}.1")
        assert client.containers.get(container.id[:12]).id == container.id
        assert container.exec_run(["sh", "-c", "echo yes; exit 4"]) == (4, b"yes\n")
        assert container.top()["Processes"][0][-1].split() == ["sleep", "1000"]
        parts, _ = container.get_archive("/bin/busybox")
        assert sum(map(len, parts)) > 500_000
        with pytest.raises(docker.errors.NotFound):  # the Docker CLI then falls back to services
            client.containers.get(containers)
    finally:
        client.close()


def test_invalid_exec_and_cp_requests_are_rejected(cluster: LocalCluster) -> None:
    assert b"there is no service or task 'nobody'" in run(cluster, "exec", "nobody", "true")[2]
    assert b"is not a terminal" in run(cluster, "exec", "-it", "web", "true")[2]
    assert run(cluster, "cp", "web:/nowhere", ".") == (1, b"", b"error: /nowhere does not exist in web\n")


def test_cp_without_target_path_uses_the_process_working_directory(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "note").write_text("text")
    assert run(cluster, "cp", str(tmp_path / "note"), "web.1:")[0] == 0
    assert run(cluster, "exec", "web.1", "cat", "note")[1] == b"text"
    refused = run(cluster, "cp", str(tmp_path / "note"), "web.1:no/note")
    assert refused == (1, b"", b"error: there is no directory no in web.1\n")


def check_one_off_task(cluster: LocalCluster, name: str) -> None:
    script = "cat; echo $MORE; echo no >&2; exit 9"
    code, output, errors = run(cluster, "run", "-i", "-e", "MORE={{x}}", name, "sh", "-c", script, input=b"\0\xff")
    assert (code, output, errors.splitlines()[-1]) == (9, b"\0\xff{{x}}\n", b"no")
    check_terminal(cluster, name, "run")
    for command, expected in (("/no/such/program", 127), ("/etc", 126)):
        code, _, errors = run(cluster, "run", name, command)
        assert code == expected and command.encode() in errors, errors
    check_detached_task(cluster, name)


def check_detached_task(cluster: LocalCluster, name: str) -> None:
    code, output, _ = run(cluster, "run", "-d", "-e", "MORE=x", name, "sh", "-c", "echo $MORE; sleep 1; exit 9")
    [id] = output.decode().splitlines()
    assert code == 0 and cluster.run("svc", "logs", "--follow", "--raw", id, node="m") == "x\n"
    [view] = json.loads(cluster.run("task", "inspect", id, "--format", "json", node="m"))
    assert view["task"]["status"]["exit_code"] == 9
    cluster.run("task", "rm", id, node="m")
    assert run(cluster, "run", "-d", name, "/no/such/program")[:2] == (127, b"")
    for flag in ("-i", "-t", "--rm"):
        assert run(cluster, "run", "-d", flag, name, "true")[:2] == (2, b"")


def test_one_off_process_task(cluster: LocalCluster) -> None:
    check_one_off_task(cluster, "web")


@pytest.mark.needs("engine")
def test_one_off_container_task(cluster: LocalCluster, containers: str) -> None:
    check_one_off_task(cluster, containers)


@pytest.mark.needs("engine")
def test_port_forward_reaches_the_loopback_port_of_a_container_on_another_node(
    cluster: LocalCluster, containers: str
) -> None:
    server = "mkdir /www && echo hello > /www/index.html && busybox httpd -p 127.0.0.1:8000 -h /www"
    assert run(cluster, "exec", containers, "sh", "-c", f"{server} >/dev/null 2>&1")[0] == 0
    with subprocess.Popen(command(cluster, "port-forward", containers, ":8000"), stdout=subprocess.PIPE) as forward:
        try:
            host, port = forward.stdout.readline().decode().split()[1].split(":")
            with socket.create_connection((host, int(port)), timeout=60) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                with connection.makefile("rb") as response:
                    assert response.read().endswith(b"\r\n\r\nhello\n")
        finally:
            forward.terminate()
