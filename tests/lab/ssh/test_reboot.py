"""Reboots three managers under a database, local files and a routed site.

One run is killed during a reboot, and the next one stops at a machine that stays off. The third finishes. Each machine
must have rebooted exactly once, with two managers up and the site answering through two nodes at all times. No
reboot may raise the alert `node-down`.
"""

from __future__ import annotations

import json
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.images import build_busybox
from tests.lab.ledger import Ledger
from tests.lab.packages import build_package
from tests.lab.servers import CLIENT_NEEDS, SshLab, get_public_address
from tests.lab.ssh.release import needs_release
from tests.lab.traffic import Browser, run_traffic
from tests.lab.trees import Tree
from tests.released.releases import HELD_RELEASE

pytestmark = [pytest.mark.lab, pytest.mark.alone, pytest.mark.soak, pytest.mark.needs(*CLIENT_NEEDS)]

NAMES = ("m1", "m2", "m3")
WAIT_S = 600
"""The limit for a wait. It only ends a hang."""
PROBE_TIMEOUT_S = 10
COUNT_BOOTS = {"/etc/rc.local": "echo boot >>/var/log/boots\n"}
RECORD = "trap 'echo stop >>/data/log; exit' TERM; echo start >>/data/log; sleep 99999 & wait"
STATEFUL = {
    "db": ("--at-most-one", "--mount=type=volume,source=pg,target=/data"),
    "files": ("--mount=type=bind,source=/srv/files,target=/data",),
    "scratch": ("--mount=type=volume,target=/data",),
}


def swarm(lab: SshLab, *arguments: str) -> str:
    done = lab.swarm(*arguments)
    assert not done.returncode, f"swarm {' '.join(arguments)}: {done.stdout}{done.stderr}"
    return done.stdout


def list_nodes(lab: SshLab) -> dict[str, dict]:
    return {
        view["node"]["description"]["hostname"]: view for view in json.loads(swarm(lab, "node", "ls", "--format=json"))
    }


def locate_tasks(lab: SshLab, service: str) -> list[str]:
    views = json.loads(swarm(lab, "task", "ls", f"--service={service}", "--format=json"))
    return sorted(view["node_name"] for view in views if view["task"]["status"]["state"] == "running")


def list_node_down_alerts(lab: SshLab, since: float) -> list[str]:
    alerts = json.loads(swarm(lab, "alert", "status", "--all", "--format=json"))
    return [it["text"] for it in alerts if it["kind"] == "node-down" and it["fired_at"] >= since]


def count_reboots(lab: SshLab) -> list[int]:
    return [(lab[name].folder / "upper/var/log/boots").read_text().count("boot") - 1 for name in NAMES]


def deploy(lab: SshLab, home: str) -> None:
    """Start all tasks on the node `home`."""
    others = [name for name in NAMES if name != home]
    image = build_busybox()
    for name in NAMES:
        lab[name].load_images(image)
        lab[name].run("mkdir /srv/files")
    swarm(lab, "node", "pause", *others)
    create = ("svc", "create", "--no-resolve-image", f"--image={image.reference}")
    for name, flags in STATEFUL.items():
        swarm(lab, *create, "--detach", f"--name={name}", *flags, "--", "sh", "-c", RECORD)
    site = ("--init", "--route=shop.test:8000,tls=off", "--", "httpd", "-f", "-p", "8000", "-h", "/etc")
    swarm(lab, *create, "--name=web", "--replicas=3", *site)
    wait_until(lambda: all(locate_tasks(lab, name) == [home] for name in STATEFUL), "the tasks run", WAIT_S)
    swarm(lab, "node", "activate", *others)
    swarm(lab, "volume", "update", "pg", "--copies=1", "--copy-every=10m", "--on-loss=copy")


def probe_proxy(address: str, item: str) -> None:
    with closing(Browser("shop.test", address, None, 80)) as browser:
        browser.timeout = PROBE_TIMEOUT_S
        browser.fetch("/hostname")


def probe_manager(address: str, item: str) -> None:
    socket.create_connection((address, 4242), PROBE_TIMEOUT_S).close()


@contextmanager
def observe(lab: SshLab, probe: Callable[[str, str], None]) -> Iterator[None]:
    """Assert that the probe meets a rebooting machine, but never fails on two machines at the same time."""
    ledgers = {name: Ledger() for name in NAMES}
    with ExitStack() as running:
        for name, ledger in ledgers.items():
            visit = partial(probe, get_public_address(lab[name]))
            running.enter_context(run_traffic(lab.network, ledger, visit, interval_s=0.2))
        wait_until(
            lambda: all(it.orders and not it.orders[-1].error for it in ledgers.values()), "all nodes answer", WAIT_S
        )
        began_at = time.time()
        yield
    results = sorted(
        (it.answered_at, name, it.error) for name in NAMES for it in ledgers[name].orders if it.answered_at >= began_at
    )
    assert any(error for _, _, error in results)
    errors = {}
    for answered_at, name, error in results:
        errors[name] = error
        assert sum(map(bool, errors.values())) <= 1, f"{probe.__name__} at {time.ctime(answered_at)}: {errors}"


def list_order(lab: SshLab) -> list[str]:
    order = [
        node["name"] for node in json.loads(swarm(lab, "node", "reboot", "--all", "--plan", "--format=json"))["nodes"]
    ]
    assert list_nodes(lab)[order[-1]]["leader"]
    return order


def upgrade_after_refusal(lab: SshLab) -> None:
    refused = lab.swarm("node", "reboot", "--all")
    print(refused.stderr)
    assert refused.returncode == 1 and "volume pg" in refused.stderr and "/srv/files" in refused.stderr
    swarm(lab, "cluster", "upgrade")


def check_refusal(lab: SshLab) -> None:
    lab["m3"].run("systemctl disable docker.service docker.socket")
    refused = lab.swarm("node", "reboot", "--all")
    assert refused.returncode == 1 and "systemctl enable docker" in refused.stderr, refused.stderr
    lab["m3"].run("systemctl enable docker.service")
    assert count_reboots(lab) == [0, 0, 0]


def reboot_all(lab: SshLab, order: list[str]) -> None:
    first, second, _ = order
    with subprocess.Popen(
        lab.build_client_command("swarm", "node", "reboot", "--all"), stdin=subprocess.DEVNULL
    ) as client:
        try:
            wait_until(lambda: not lab[first].is_running or count_reboots(lab)[NAMES.index(first)], "a reboot", WAIT_S)
        finally:
            client.kill()

    lab.keep_off(second)
    stopped = lab.swarm("node", "reboot", "--all", "--timeout=90s")  # Longer than any failover would wait.
    print(stopped.stderr)
    assert stopped.returncode == 1 and f"stopped at: {second}" in stopped.stderr
    assert count_reboots(lab) == [int(name == first) for name in NAMES]

    lab.power_on(second)
    print(swarm(lab, "node", "reboot", "--all"))
    assert count_reboots(lab) == [1, 1, 1]


def check_result(lab: SshLab, home: str) -> None:
    for name in STATEFUL:
        assert locate_tasks(lab, name) == [home], f"{name} has left {home}"
        assert swarm(lab, "exec", name, "--", "cat", "/data/log").split() == ["start", "stop", "start"], name
    assert locate_tasks(lab, "web") == list(NAMES)
    for view in list_nodes(lab).values():
        assert (view["node"]["spec"]["availability"], view["node"]["spec"]["labels"]) == ("active", {})


def reboot_with_drain(lab: SshLab, home: str) -> None:
    refused = lab.swarm("node", "reboot", home, "--drain")
    assert refused.returncode == 1 and "/srv/files" in refused.stderr, refused.stderr
    swarm(lab, "svc", "rm", "--yes", "files", "scratch")
    print(swarm(lab, "node", "reboot", home, "--drain"))
    assert locate_tasks(lab, "db") != [home] and list_nodes(lab)[home]["node"]["spec"]["availability"] == "active"
    assert swarm(lab, "exec", "db", "--", "cat", "/data/log").split()[-3:] == ["start", "stop", "start"]


@pytest.mark.parametrize("variant", ["plain", "drain", pytest.param("held", marks=needs_release)])
def test_interrupted_reboot_continues(lab: SshLab, variant: str) -> None:
    """With `drain`, a reboot with `--drain` follows. With `held`, the cluster begins with the old release."""
    options = [f"--package={build_package(HELD_RELEASE.commit)}"] if variant == "held" else []
    for name in NAMES:
        lab.add(name, Tree.PREPARED, files=COUNT_BOOTS)
    swarm(lab, "setup", "root@m1", "admin@m2", "admin@m3", *options)
    swarm(lab, "cluster", "update", "--autolock")
    order = list_order(lab)
    deploy(lab, home := order[1])
    if variant == "held":
        upgrade_after_refusal(lab)
        order = list_order(lab)
    print(swarm(lab, "node", "reboot", "--all", "--plan"))
    check_refusal(lab)
    lab.open_port()
    began_at = time.time()
    with observe(lab, probe_proxy), observe(lab, probe_manager):
        reboot_all(lab, order)
    check_result(lab, home)
    if variant == "drain":
        with observe(lab, probe_proxy), observe(lab, probe_manager):
            reboot_with_drain(lab, home)
    assert not list_node_down_alerts(lab, began_at)
