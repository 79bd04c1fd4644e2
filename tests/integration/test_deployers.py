"""Tests that a deployer cannot reach the host or other stacks, using a real login, real daemons and a real engine."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import docker
import pytest

from swarm.testing.daemons import local_cluster, wait_until

pytestmark = [pytest.mark.needs("engine"), pytest.mark.integration]

SHOP = f"shop{secrets.token_hex(3)}"
"""The stack name. It is unique because volumes are named after the stack, and other tests share the engine."""


class Deployer:
    def __init__(self, cluster, home, image):
        self.cluster, self.home, self.image = cluster, home, image
        token, _, *login = self.run_as_admin("user", "add", "anna", "--stack", SHOP).splitlines()[-1].split()
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        self._environment |= {"HOME": str(home), "XDG_CONFIG_HOME": "", "XDG_STATE_HOME": str(home)}
        self._environment["SWARM_TOKEN"] = token.partition("=")[2]
        self.run(*login)

    def run_as_admin(self, *words):
        return self.cluster.run(*words, node="m")

    def read_as_admin(self, *words):
        return self.cluster.json(*words, node="m")

    def attempt(self, *words, stdin=None):
        command = self.cluster.command(*words)
        return subprocess.run(command, env=self._environment, input=stdin, capture_output=True, text=True, timeout=180)

    def run(self, *words, stdin=None):
        done = self.attempt(*words, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refuse(self, *words, stdin=None):
        done = self.attempt(*words, stdin=stdin)
        assert done.returncode == 1 and "Traceback" not in done.stderr, done.stdout + done.stderr
        return done.stderr

    def build_create(self, name, *flags):
        common = ("--name", f"{SHOP}_{name}", "--image", self.image, "--stop-grace-period", "0s")
        return ("svc", "create", *common, *flags, "--", "sleep", "600")


@pytest.fixture(scope="module")
def engine():
    with closing(docker.from_env()) as client:
        yield client


@pytest.fixture(scope="module")
def anna(busybox_image, engine, tmp_path_factory):
    with local_cluster() as cluster:
        cluster.start("m", "manager", "--executor", "docker")
        try:
            yield Deployer(cluster, tmp_path_factory.mktemp("laptop"), busybox_image)
        finally:
            for view in cluster.json("svc", "ls", node="m"):
                cluster.attempt("svc", "rm", view["service"]["id"], "--timeout", "120s", node="m")
            for volume in engine.volumes.list(filters={"name": SHOP}):
                with suppress(docker.errors.APIError):
                    volume.remove()


def test_ordinary_service_runs_and_allows_exec(anna):
    anna.run("secret", "create", f"{SHOP}_key", "-", stdin="sesame")
    anna.run(*anna.build_create("web", "--secret", f"{SHOP}_key", "--mount", f"source={SHOP}_data,target=/data"))
    assert anna.run("exec", f"{SHOP}_web", "cat", f"/run/secrets/{SHOP}_key") == "sesame"
    (shown,) = json.loads(anna.run("svc", "inspect", f"{SHOP}_web", "--format", "json"))
    assert shown["service"]["spec"]["confinement"]["stack"] == SHOP


def test_compose_file_cannot_hide_a_bind_in_a_placeholder(anna):
    volume = {"driver_opts": {"type": "tmpfs", "device": str(anna.home), "o": '{{"bind"}}'}}
    file = {"services": {"a": {"image": anna.image, "volumes": ["a:/h"]}}, "volumes": {"a": volume}}
    text = anna.refuse("stack", "deploy", SHOP, "-f", "-", "--resolve-image", "never", stdin=json.dumps(file))
    assert "services.a.volumes" in text and "host privileges (binds)" in text and "--allow-power" in text


def test_node_rejects_cifs_credentials_that_inject_a_bind_option(anna):
    anna.run("secret", "create", f"{SHOP}_login", "-", stdin="username=x\npassword=y,bind\n")
    mount = f"type=cifs,source=/{anna.home},target=/h,secret={SHOP}_login"
    anna.run(*anna.build_create("share", "--detach", "--secret", f"{SHOP}_login", "--mount", mount))
    wait_until(
        lambda: "valid file share credentials" in anna.run("svc", "ps", f"{SHOP}_share", "--format", "json"), "rejected"
    )
    anna.run("svc", "rm", f"{SHOP}_share")


def test_deployer_cannot_control_a_service_with_a_bind(anna, engine):
    name, config, bind = f"{SHOP}_backup", f"{SHOP}_script", f"type=bind,source={anna.home},target=/h"
    anna.run("config", "create", config, "-", stdin="true")
    anna.run_as_admin(*anna.build_create("backup", "--config", config, "--mount", bind))
    for words in (("svc", "update", name, "--force"), ("svc", "update", name, "--env-add", "A=1", "--plan")):
        assert "bind mount" in anna.refuse(*words)
    assert name in anna.refuse("config", "update", config, "-", stdin="cat /h/*")
    assert "bind mount" in anna.refuse("exec", name, "true")
    assert "bind mount" in anna.refuse(*anna.build_create("side", "--network", f"service:{name}"))
    anna.run("svc", "update", name, "--update-failure-action", "rollback", "--update-monitor", "1h", "--detach")

    anna.run_as_admin("svc", "update", name, "--mount-rm", "/h", "--detach")
    assert "bind mount" in anna.refuse("svc", "rollback", name)

    def get_status():
        return anna.read_as_admin("svc", "inspect", name)[0]["service"]["update_status"]["message"]

    def kill_task():
        tasks = [one["task"] for one in anna.read_as_admin("svc", "ps", name) if one["task"]["revision"] == 3]
        handles = [task["status"]["handle"] for task in tasks if task["status"]["state"] == "running"]
        return handles and not engine.api.kill(handles[0])

    wait_until(kill_task, "the new task runs")
    wait_until(lambda: "only an admin may roll back" in get_status(), "the update pauses")


def test_admin_is_told_which_detached_tasks_stop(anna):
    name = f"{SHOP}_migrator"
    anna.run(*anna.build_create("migrator", "--replicas", "0"))
    id = anna.run("run", "--detach", name).strip()
    created = anna.cluster.attempt("user", "token", "anna", node="m")
    assert id in created.stderr and "--keep-tasks" in created.stderr
    token_id = created.stderr.split()[1]
    assert f"{id} of {name} keeps running" in anna.cluster.attempt("user", "revoke", "anna", token_id, node="m").stderr
    narrowed = anna.cluster.attempt("user", "update", "anna", "--stack", "blog", node="m")
    anna.run_as_admin("user", "update", "anna", "--stack", SHOP)
    assert f"stopping anna's detached task {id}" in narrowed.stderr
    wait_until(lambda: "Running" not in anna.run_as_admin("svc", "ps", name), "the task stops")
    assert "may no longer run commands" in anna.run_as_admin("task", "inspect", id)


def test_concurrent_requests_cannot_exceed_the_quota(anna):
    for view in anna.read_as_admin("svc", "ls"):
        anna.run_as_admin("svc", "rm", view["service"]["id"])
    anna.run_as_admin("user", "update", "anna", "--quota", "tasks=3")
    flags = ("--detach", "--replicas", "2", "--constraint", "node.labels.none==1")
    assert "quota is 3" in anna.refuse(*anna.build_create("big", "--replicas", "4", "--plan"))
    with ThreadPoolExecutor(4) as pool:
        results = [*pool.map(lambda name: anna.attempt(*anna.build_create(name, *flags)), "abcd")]
    assert sorted(done.returncode for done in results) == [0, 1, 1, 1]
    assert "2 of 3 tasks" in anna.run_as_admin("user", "ls") and "2 of 3 tasks" in anna.run("context", "show")
    anna.run_as_admin("user", "update", "anna", "--quota", "none")
    anna.run(*anna.build_create("e", *flags))
