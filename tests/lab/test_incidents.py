"""Breaks `examples/shop` in ten ways, and repairs it as an operator would who only follows `swarm doctor`.

The commands run on a terminal of the workstation, exactly as they are printed. The tests share one shop. Each leaves it
working, but the last two leave it with fewer servers.
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from swarm.model.reports.incidents import INCIDENT_LINES_MAX
from swarm.testing.daemons import wait_until
from tests.lab.machines import Node
from tests.lab.shop import DISK, NEEDS, RECOVERY_S, Shop, open_shop
from tests.lab.ssh.terminal import Terminal
from tests.lab.systems import CommandFailed, SwarmWithBucket, read_instructions
from tests.ports.backups.s3 import S3_PORT

pytestmark = [pytest.mark.lab, pytest.mark.needs(*NEEDS, "seaweedfs")]

# The master is the container's first process, so its death is that of the task. The leak stops below twice the limit.
LEAK = """import threading, time

def when_ready(server):
    def leak(kept=[]):
        time.sleep(25)
        while len(kept) < 30:
            kept.append(b"x" * (10 << 20))
    threading.Thread(target=leak, daemon=True).start()
"""
LEAK_LIMIT = "services: {web: {mem_limit: 320m}}"


class Operator:
    """A person at the workstation, who reads a chat channel."""

    def __init__(self, shop: Shop, messages: list[dict[str, Any]]) -> None:
        self.shop, self.lab, self.messages = shop, shop.lab, messages
        self.others: list[dict[str, Any]] = []
        """The further causes in the last diagnosis, without suggestions and the alerts of earlier incidents."""

    def diagnose(self, kind: str) -> list[str]:
        """Wait until the doctor finds this kind of problem. Check that it comes first, and return its commands."""
        findings: list[dict[str, Any]] = []

        def is_found() -> bool:
            with suppress(ValueError):  # The login fails while the managers elect a leader.
                findings[:] = json.loads(self.lab.swarm("doctor", "--format", "json").stdout)["findings"]
            return any(it["key"].startswith(kind) and it["level"] in ("error", "warning") for it in findings)

        wait_until(is_found, f"the doctor finds {kind}", RECOVERY_S)
        report = self.lab.swarm("doctor")
        self._log(f"swarm doctor\n{report.stdout}{report.stderr}")
        first = report.stdout.split("\n\n")[0].splitlines()
        assert report.returncode == 1 and findings[0]["key"].startswith(kind), report.stdout
        assert len(first) <= INCIDENT_LINES_MAX and findings[0]["text"].partition(":")[0] in first[0], report.stdout
        self.others = [
            it for it in findings[1:] if not (it["cause"] or it["is_suggestion"] or it["text"].startswith("alert "))
        ]
        return [line.strip() for line in first if line.startswith(" " * 5)]

    def type(self, command: str) -> str:
        """Run a command, answer its question with yes, and return its output. It must succeed."""
        terminal = Terminal(self.lab, "sh", "-c", command)
        try:
            terminal.type("y\n")
            code = terminal.finish()
        finally:
            terminal.close()
            self._log(f"{command}\n{terminal.text}")
        assert code == 0, terminal.text
        return terminal.text

    def _log(self, text: str) -> None:
        with (self.lab.hardware.logs / "operator.log").open("a") as log:
            print(f"{time.strftime('%T')} $ {text}", file=log)

    def list_firing(self) -> list[dict[str, Any]]:
        return json.loads(self.lab.swarm("alert", "status", "--format", "json").stdout)

    def wait_for_site(self) -> None:
        with self.shop.run_traffic():
            assert self.shop.wait_for_site(), self.shop.ledger.list_failed()[-3:]

    def find_server(self, service: str) -> Node:
        return self.shop.find_container(service).node


@contextmanager
def run_chat(shop: Shop) -> Iterator[list[dict[str, Any]]]:
    """Add a webhook, and yield the list of the messages that it receives."""
    messages: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            with (shop.lab.hardware.logs / "chat.log").open("a") as log:
                print(time.strftime("%T"), messages[-1]["text"], file=log)
            self.send_response(204)
            self.end_headers()

        def log_message(self, *arguments: object) -> None:
            pass

    with shop.lab.network.entered():
        server = HTTPServer((shop.lab.hardware.network.gateway, 0), Handler)
    with server:
        threading.Thread(target=server.serve_forever).start()
        try:
            shop.system.run(f"swarm alert add http://{server.server_address[0]}:{server.server_port}/chat")
            yield messages
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    with open_shop("incidents", SwarmWithBucket, 3) as shop, run_chat(shop) as messages:
        # The visitors upload nothing, and the doctor would report an empty backup.
        shop.system.run("swarm exec shop_web -- sh -c 'echo apples >uploads/photo'; swarm volume backup shop_uploads")
        yield Operator(shop, messages)


@contextmanager
def release_files(shop: Shop, files: dict[str, str]) -> Iterator[None]:
    """Add files to the project for the duration of the block, and then deploy the project as it was."""
    for name, text in files.items():
        (shop.system.project / name).write_text(text)
    try:
        yield
    finally:
        for name in files:
            (shop.system.project / name).unlink()
    shop.system.deploy()


@pytest.mark.soak
def test_healthy_shop_raises_no_alert(operator: Operator) -> None:
    shop = operator.shop
    with shop.run_traffic():
        with release_files(shop, {"shop/static/shop/new.js": "// new"}):
            shop.system.deploy()
        shop.system.run(read_instructions()["back up"])
        operator.type("swarm node reboot --all --yes")
        assert shop.wait_for_recovery()
        time.sleep(70)  # Longer than the grace period of `service-down`.
    assert operator.messages == [] and operator.lab.swarm("alert", "status", "--all", "-q").stdout == ""
    assert operator.lab.swarm("doctor").returncode == 0


@pytest.mark.soak
def test_crashing_release(operator: Operator) -> None:
    with release_files(operator.shop, {"gunicorn.conf.py": "import missing_module"}):
        with pytest.raises(CommandFailed):
            operator.shop.system.deploy()
        read_logs, *repairs = operator.diagnose("release-failed")
        assert "missing_module" in operator.type(read_logs)
        for command in repairs:
            operator.type(command)
        operator.wait_for_site()


@pytest.mark.soak
def test_leak(operator: Operator) -> None:
    with release_files(operator.shop, {"gunicorn.conf.py": LEAK, "compose.override.yaml": LEAK_LIMIT}):
        operator.shop.system.deploy()
        show_usage, raise_limit, *_ = operator.diagnose("tasks-failing")
        assert "shop_web" in operator.type(show_usage)
        operator.type(raise_limit)
        container = operator.shop.find_container("web")
        time.sleep(35)  # The leak has run its course.
        operator.wait_for_site()
        assert operator.shop.find_container("web") == container


@pytest.mark.soak
def test_leak_is_rolled_back(operator: Operator) -> None:
    with release_files(operator.shop, {"gunicorn.conf.py": LEAK, "compose.override.yaml": LEAK_LIMIT}):
        operator.shop.system.deploy()
        *_, roll_back = operator.diagnose("tasks-failing")
        operator.type(roll_back)
        operator.wait_for_site()
        assert "gunicorn.conf.py" not in operator.type("swarm exec shop_web -- ls")


@pytest.mark.soak
def test_full_disk(operator: Operator) -> None:
    shop, node = operator.shop, operator.find_server("db")
    node.attempt(f"fallocate -l 9G {DISK}/filler; dd if=/dev/zero of={DISK}/rest bs=4k count=50000")
    try:
        with shop.run_traffic():
            find_files, prune, drain = operator.diagnose("disk-low")
            assert "filler" in operator.type(find_files)
            operator.type(prune)
            operator.type(drain)
        operator.wait_for_site()
        assert operator.find_server("db") != node
    finally:
        node.run(f"rm -f {DISK}/filler {DISK}/rest")
        operator.type(f"swarm node activate {node.name}")
    saved = {order.item for order in shop.ledger.list_confirmed()}
    assert saved <= {item for (item,) in shop.query("select item from shop_order")}

    def is_disk_cleared() -> bool:
        findings = json.loads(operator.lab.swarm("doctor", "--format", "json").stdout)["findings"]
        return not any(it["text"].startswith("a disk of node") for it in findings)

    wait_until(is_disk_cleared, "the node has measured its disk again", RECOVERY_S)


def test_stopped_engine(operator: Operator) -> None:
    operator.find_server("db").run("systemctl stop docker")
    for command in operator.diagnose("runtime-down"):
        operator.type(command)
    assert operator.others == []
    operator.wait_for_site()


@pytest.mark.soak
def test_stopped_daemon(operator: Operator) -> None:
    node = operator.find_server("web")
    node.run("systemctl stop swarm")
    operator.type(operator.diagnose("node-down")[0])
    wait_until(lambda: "Down" not in operator.type("swarm node ls"), "the node is back")
    operator.wait_for_site()


@pytest.mark.soak
def test_unreachable_bucket(operator: Operator) -> None:
    rule = f"add rule inet bucket input tcp dport {S3_PORT} reject with tcp reset"
    operator.lab.network.run(
        "nft", f"add table inet bucket; add chain inet bucket input {{ type filter hook input priority 0; }}; {rule}"
    )
    try:
        for volume in ("shop_pgdata", "shop_uploads"):
            assert operator.lab.swarm("volume", "backup", volume).returncode
        inspect, retry = operator.diagnose("target-failing")
        assert "refused" in operator.type(inspect) and operator.others == []
    finally:
        operator.lab.network.run("nft", "delete table inet bucket")
    operator.type(retry)
    assert "target-failing" not in operator.lab.swarm("doctor", "--format", "json").stdout


@pytest.mark.soak
def test_hung_queue(operator: Operator) -> None:
    redis = operator.shop.find_container("redis")
    redis.node.run("docker", "exec", redis.id, "redis-cli", "config", "set", "port", "0")
    for command in operator.diagnose("tasks-unhealthy"):
        operator.type(command)
    operator.wait_for_site()


@pytest.mark.soak
def test_deleted_volume(operator: Operator) -> None:
    node = operator.find_server("web")
    operator.type("swarm svc scale shop_web=0")
    node.run("docker container prune --force; docker volume rm shop_uploads")
    operator.type("swarm svc scale shop_web=1 --detach")
    for command in operator.diagnose("volume-blocked"):
        operator.type(command)
    assert operator.others == []
    operator.wait_for_site()
    assert "apples" in operator.type("swarm exec shop_web -- cat uploads/photo")


def test_lost_server_with_only_a_backup(operator: Operator) -> None:
    shop = operator.shop
    shop.system.run(read_instructions()["back up"])
    saved = {order.item for order in shop.ledger.list_confirmed()}
    wait_until(lambda: not operator.list_firing(), "the earlier alerts are resolved", RECOVERY_S)
    time.sleep(15)  # Their last message may be on its way.
    node = operator.find_server("db")
    operator.messages.clear()
    operator.lab.power_off(node.name)
    wait_until(lambda: operator.messages, "the alert arrives")
    time.sleep(75)  # The worker crashes, and its own grace period ends.
    _, fence, _ = operator.diagnose("node-down")
    assert operator.others == []
    (message,) = operator.messages
    assert {(it["kind"], it["name"]) for it in message["alerts"]} >= {
        ("node-down", node.name),
        ("service-down", "shop_db"),
    }
    assert message["text"].count("FIRING") == 1 and fence in message["text"]
    why = operator.type("swarm svc why shop_db")
    assert fence in why and len(re.findall(f"{node.name}.*(down|lost)", why)) == 1
    operator.type(fence)
    operator.wait_for_site()
    assert saved <= {item for (item,) in shop.query("select item from shop_order")}


@pytest.mark.soak
def test_lost_quorum(operator: Operator) -> None:
    shop = operator.shop
    shop.system.run(read_instructions()["back up"])
    *lost, _ = (node for node in shop.system.nodes if node.is_running)
    for node in lost:
        operator.lab.power_off(node.name)
    operator.type(operator.diagnose("no-leader")[-1])
    wait_until(lambda: operator.lab.swarm("node", "ls").stdout.count("Down") == 2, "the lost servers are down")
    for _ in lost:
        for fence in (it for it in operator.diagnose("node-down") if " fence " in it):
            operator.type(fence)
    operator.wait_for_site()
    for _ in range(2):
        operator.type(operator.diagnose("node-down")[-1])
    assert "Down" not in operator.type("swarm node ls")
    operator.wait_for_site()
