"""Reboots three managers under a database, local files and a routed site: `python -m tests.lab.ssh.scenario_reboot [STEP...]`.

One run is killed during a reboot, and the next one stops at a machine that stays off. The third finishes. Each machine
must have rebooted exactly once, with two managers up and the site answering through two nodes at all times.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from swarm.testing.daemons import wait_until
from tests.lab.qemu.build import RELEASED_COMMIT, ServerArtifacts
from tests.lab.servers import CACHE, IMAGE, SshLab, Tree, get_public_address, open_lab

NAMES = ("m1", "m2", "m3")
WAIT_S = 600
"""The limit for a wait. It only ends a hang."""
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


def count_reboots(lab: SshLab) -> list[int]:
    return [(lab[name].folder / "upper/var/log/boots").read_text().count("boot") - 1 for name in NAMES]


def deploy(lab: SshLab, home: str) -> None:
    """Start all tasks on the node `home`."""
    others = [name for name in NAMES if name != home]
    for name in NAMES:
        lab.import_image(name)
        lab[name].run("mkdir /srv/files")
    swarm(lab, "node", "pause", *others)
    create = ("svc", "create", "--no-resolve-image", f"--image={IMAGE}")
    for name, flags in STATEFUL.items():
        swarm(lab, *create, "--detach", f"--name={name}", *flags, "--", "sh", "-c", RECORD)
    site = ("--init", "--route=shop.test:8000,tls=off", "--", "httpd", "-f", "-p", "8000", "-h", "/etc")
    swarm(lab, *create, "--name=web", "--replicas=3", *site)
    wait_until(lambda: all(locate_tasks(lab, name) == [home] for name in STATEFUL), "the tasks run", WAIT_S)
    swarm(lab, "node", "activate", *others)
    swarm(lab, "volume", "update", "pg", "--copies=1", "--copy-every=10m", "--on-loss=copy")


def is_serving(address: str) -> bool:
    connection = HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", "/hostname", headers={"Host": "shop.test"})
        return connection.getresponse().status == 200
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


def is_manager_up(address: str) -> bool:
    with socket.socket() as connection:
        connection.settimeout(10)
        return not connection.connect_ex((address, 4242))


@contextmanager
def observe(lab: SshLab) -> Iterator[None]:
    """Assert that no two machines ever fail at the same time, either as managers or as proxies."""
    is_done, failing, violations, samples = threading.Event(), {}, set(), Counter()

    def watch(name: str, address: str, check) -> None:
        with lab.network.entered():
            while not is_done.wait(0.2):
                failing[name, check] = not check(address)
                samples[failing[name, check]] += 1
                if len(names := [it for it in NAMES if failing.get((it, check))]) > 1:
                    violations.add(f"{time.strftime('%T')} not {check.__name__}: {', '.join(names)}")

    addresses = {name: get_public_address(lab[name]) for name in NAMES}
    with lab.network.entered():
        wait_until(lambda: all(map(is_serving, addresses.values())), "all nodes serve", WAIT_S)
    watchers = [
        threading.Thread(target=watch, args=(*item, check))
        for item in addresses.items()
        for check in (is_serving, is_manager_up)
    ]
    for watcher in watchers:
        watcher.start()
    try:
        yield
    finally:
        is_done.set()
        for watcher in watchers:
            watcher.join()
    print(f"{samples.total()} probes, of which {samples[True]} met a rebooting machine")
    assert samples[True] and not violations, sorted(violations)


def list_order(lab: SshLab) -> list[str]:
    order = [
        node["name"] for node in json.loads(swarm(lab, "node", "reboot", "--all", "--plan", "--format=json"))["nodes"]
    ]
    assert list_nodes(lab)[order[-1]]["leader"]
    return order


def build_release() -> Path:
    artifacts = ServerArtifacts(CACHE.with_name("servers"))
    artifacts._rebuild("released", [RELEASED_COMMIT], artifacts._build_released_package)
    return artifacts.released_package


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


def main(steps: list[str]) -> None:
    """With `drain`, a reboot with `--drain` follows. With `held`, the cluster begins with the last release."""
    with open_lab("reboot") as lab:
        for name in NAMES:
            lab.add(name, Tree.PREPARED, files=COUNT_BOOTS)
        swarm(lab, "setup", "root@m1", "admin@m2", "admin@m3", *([f"--package={build_release()}"] * ("held" in steps)))
        swarm(lab, "cluster", "update", "--autolock")
        order = list_order(lab)
        deploy(lab, home := order[1])
        if "held" in steps:
            upgrade_after_refusal(lab)
            order = list_order(lab)
        print(swarm(lab, "node", "reboot", "--all", "--plan"))
        check_refusal(lab)
        lab.open_port()
        with observe(lab):
            reboot_all(lab, order)
        check_result(lab, home)
        if "drain" in steps:
            with observe(lab):
                reboot_with_drain(lab, home)


if __name__ == "__main__":
    main(sys.argv[1:])
