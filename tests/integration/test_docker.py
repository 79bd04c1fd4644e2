"""Tests container services through the CLI with real daemons and a real Docker Engine: the lifecycle and its failures.

The image is built locally (`busybox_image`), so no registry is needed.
"""

from __future__ import annotations

import io
import secrets
from collections.abc import Iterator
from typing import Any

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = [pytest.mark.needs("engine"), pytest.mark.integration]

SECOND_TAG = f"swarm-test-busybox:second-{secrets.token_hex(4)}"
"""An image tag that is unique to this run, because it is removed at the end and other runs may share the engine."""


@pytest.fixture(scope="module")
def engine() -> Iterator[Any]:
    """Provide a direct engine client for inspecting what the daemons did."""
    import docker

    client = docker.from_env()
    yield client
    client.close()


@pytest.fixture(scope="module")
def cluster(busybox_image: str, engine: Any) -> Iterator[LocalCluster]:
    """Start a manager and a worker that runs containers. Remove all of the worker's containers on teardown."""
    engine.images.get(busybox_image).tag(*SECOND_TAG.split(":"))
    with local_cluster() as found:
        found.start("m")
        found.start("w", "worker", "--executor", "docker")
        try:
            yield found
        finally:
            for view in found.json("svc", "ls", node="m"):
                found.attempt("svc", "rm", view["service"]["id"], "--timeout", "120s", node="m")
            try:
                wait_until(lambda: not containers(engine, found), "its containers are removed")
            finally:
                for container in containers(engine, found):
                    container.remove(force=True)
                engine.images.remove(SECOND_TAG)


def containers(engine: Any, cluster: LocalCluster, service: str = "") -> list[Any]:
    """Return the containers of this cluster's worker, running or not."""
    node = cluster.json("node", "inspect", "w", node="m")[0]["node"]["id"]
    found = engine.containers.list(all=True, ignore_removed=True)  # workers may remove containers concurrently
    return [
        container
        for container in found
        if node in container.labels.values() and (not service or service in container.labels.values())
    ]


def views(cluster: LocalCluster, service: str, *more: str) -> list[Any]:
    found: list[Any] = cluster.json("svc", "ps", service, *more, node="m")
    return found


def list_running_tasks(cluster: LocalCluster, service: str) -> list[Any]:
    return [view for view in views(cluster, service, "--running") if view["task"]["status"]["state"] == "running"]


def create(cluster: LocalCluster, name: str, image: str, *more: str) -> None:
    options, _, command = " ".join(more).partition(" -- ")
    flags = ["--image", image, "--restart-delay", "0s", "--stop-grace-period", "1s", "--timeout", "120s"]
    words = ["svc", "create", "--name", name, *flags, *options.split()]
    cluster.run(*words, *(["--", *command.split("|")] if command else []), node="m")


def test_container_service_runs_logs_updates_and_is_removed(
    cluster: LocalCluster, engine: Any, busybox_image: str
) -> None:
    create(
        cluster, "web", busybox_image,
        "--replicas 2 --env SLOT={{.Task.Slot}} --limit-memory 64m --limit-swap 0 --hostname h{{.Task.Slot}}",
        "-- sh|-c|echo slot $SLOT on $(hostname) as {{.Service.Name}}; exec sleep 600",
    )  # fmt: skip
    before = list_running_tasks(cluster, "web")
    assert [(view["node_name"], view["image"]) for view in before] == [("w", busybox_image)] * 2
    wait_until(lambda: cluster.run("svc", "logs", "web", node="m").count("slot ") == 2, "both have spoken")
    said = cluster.run("svc", "logs", "web", node="m")
    assert "slot 1 on h1 as web" in said and "slot 2 on h2 as web" in said
    found = containers(engine, cluster, "web")
    assert {container.status for container in found} == {"running"}
    assert {container.attrs["HostConfig"]["Memory"] for container in found} == {64 << 20}
    both = 64 << 20 if engine.info()["SwapLimit"] else -1  # -1: the kernel does not limit swap
    assert {container.attrs["HostConfig"]["MemorySwap"] for container in found} == {both}

    cluster.run("svc", "update", "web", "--image", SECOND_TAG, "--timeout", "120s", node="m")
    after = list_running_tasks(cluster, "web")
    assert {view["image"] for view in after} == {SECOND_TAG}
    assert not {view["task"]["id"] for view in before} & {view["task"]["id"] for view in after}
    live = [container for container in containers(engine, cluster, "web") if container.status == "running"]
    assert {container.attrs["Config"]["Image"] for container in live} == {SECOND_TAG}

    cluster.run("svc", "rm", "web", "--timeout", "120s", node="m")
    wait_until(lambda: not containers(engine, cluster, "web"), "its containers are removed")


def test_rollback_leaves_the_files_of_a_failed_start_but_keeps_those_of_a_ready_task(
    cluster: LocalCluster, engine: Any, busybox_image: str, request: pytest.FixtureRequest
) -> None:
    def build(version: str, script: str) -> str:
        tag = f"{SECOND_TAG}-{version}"
        file = f"FROM {busybox_image}\nRUN mkdir /app; echo {version} >/app/version\nVOLUME /app\nCMD {script}"
        engine.images.build(fileobj=io.BytesIO(file.encode()), tag=tag, rm=True, network_mode="none")
        request.addfinalizer(lambda: engine.images.remove(tag, force=True))
        return tag

    def read(path: str) -> str:
        return cluster.run("exec", "app", "--", "cat", path, node="m").strip()

    serve = "touch /healthy; exec sleep 600"
    old, bad, good = (
        build("old", serve),
        build("bad", "touch /app/cache; exit 1"),
        build("good", f"echo 1 >/app/saved; {serve}"),
    )
    flags = ["--health-cmd", "test -e /healthy", "--update-order", "stop-first", "--rollback-order", "stop-first"]
    cluster.run("svc", "create", "--name", "app", "--image", old, "--stop-grace-period", "1s", *flags, node="m")
    assert cluster.attempt("svc", "update", "app", "--image", bad, node="m").returncode == 1
    cluster.run("svc", "rollback", "app", node="m")
    assert read("/app/version") == "old"

    cluster.run("svc", "update", "app", "--image", good, node="m")
    cluster.run("svc", "rollback", "app", node="m")
    assert read("/app/saved") == "1"
    cluster.run("svc", "rm", "app", node="m")
    wait_until(lambda: not containers(engine, cluster, "app"), "its containers are removed")


def test_exited_container_shows_its_exit_code(cluster: LocalCluster, busybox_image: str) -> None:
    done = cluster.attempt(
        "svc", "create", "--name", "ends", "--image", busybox_image, "--mode", "replicated-job",
        "--restart-condition", "none", "--timeout", "120s", "--", "sh", "-c", "echo going >&2; exit 7", node="m",
    )  # fmt: skip
    assert done.returncode == 1, done.stderr
    assert "7" in done.stderr
    (view,) = views(cluster, "ends")
    assert (view["task"]["status"]["state"], view["task"]["status"]["exit_code"]) == ("failed", 7)
    assert "(7)" in cluster.run("svc", "ps", "ends", node="m")
    assert "going" in cluster.attempt("svc", "logs", "ends", node="m").stderr
    cluster.run("svc", "rm", "ends", "--timeout", "120s", node="m")


def test_missing_image_is_reported_by_ps_and_why(cluster: LocalCluster) -> None:
    done = cluster.attempt(
        "svc", "create", "--name", "lost", "--image", "127.0.0.1:9/no/such:image", "--restart-condition", "none",
        "--timeout", "120s", node="m",
    )  # fmt: skip
    assert done.returncode == 1, done.stderr
    words = "image 127.0.0.1:9/no/such:image is not on this node and cannot be pulled"
    for shown in (done.stderr, cluster.run("svc", "ps", "lost", node="m"), cluster.run("svc", "why", "lost", node="m")):
        assert words in shown
    cluster.run("svc", "rm", "lost", "--timeout", "120s", node="m")


def test_program_missing_from_the_image_is_reported(cluster: LocalCluster, busybox_image: str) -> None:
    done = cluster.attempt(
        "svc", "create", "--name", "typo", "--image", busybox_image, "--restart-condition", "none", "--timeout", "120s",
        "--", "/bin/no-such-program", node="m",
    )  # fmt: skip
    assert done.returncode == 1, done.stderr
    assert "no-such-program" in cluster.run("svc", "ps", "typo", node="m")
    cluster.run("svc", "rm", "typo", "--timeout", "120s", node="m")


@pytest.mark.parametrize("image", ["Nginx", "nginx:", "https://example.com/nginx"])
def test_invalid_image_reference_is_rejected_at_creation(cluster: LocalCluster, image: str) -> None:
    done = cluster.attempt("svc", "create", "--name", "no", "--image", image, node="m")
    assert (done.returncode, "is not an image reference" in done.stderr) == (1, True)
    assert cluster.run("svc", "ls", "-q", node="m") == ""


def test_restarted_agent_adopts_its_containers(cluster: LocalCluster, engine: Any, busybox_image: str) -> None:
    create(cluster, "stay", busybox_image, "--replicas 3", "--replace-after 1m", "-- sleep|600")
    before = {view["task"]["id"] for view in list_running_tasks(cluster, "stay")}
    started = {c.id: c.attrs["State"]["StartedAt"] for c in containers(engine, cluster, "stay")}
    cluster.kill("w")
    gone = sorted(started)[0]
    engine.containers.get(gone).kill()
    lost = engine.containers.get(gone)
    cluster.start("w")
    wait_until(
        lambda: (
            len(list_running_tasks(cluster, "stay")) == 3
            and len({view["task"]["id"] for view in list_running_tasks(cluster, "stay")} & before) == 2
        ),
        "two are adopted, the one that died meanwhile is replaced",
    )
    alive = {c.id: c.attrs["State"]["StartedAt"] for c in containers(engine, cluster, "stay") if c.status == "running"}
    assert {id: at for id, at in started.items() if id != lost.id}.items() <= alive.items()
    cluster.run("svc", "rm", "stay", "--timeout", "120s", node="m")
    wait_until(lambda: not containers(engine, cluster, "stay"), "its containers are removed")


def test_externally_killed_container_is_replaced(cluster: LocalCluster, engine: Any, busybox_image: str) -> None:
    create(cluster, "heal", busybox_image, "--replicas 1", "-- sleep|600")
    (container,) = containers(engine, cluster, "heal")
    container.kill()  # via the engine: the process belongs to root and may be in another PID namespace
    wait_until(
        lambda: any(c.status == "running" and c.id != container.id for c in containers(engine, cluster, "heal")),
        "another one runs",
    )
    assert "137" in cluster.run("svc", "ps", "heal", node="m")
    cluster.run("svc", "rm", "heal", "--timeout", "120s", node="m")
