"""The events that tests and `benchmarks.availability` apply to the shop, and what each costs its visitors.

An event is a function of the shop and a server. It runs under traffic, and returns when its fault has ended. If the
site cannot come back by itself, the event also plays the operator, and records what that took.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.lab.ledger import Order
from tests.lab.machines import START_S, Node
from tests.lab.servers import get_public_address
from tests.lab.shop import DISK, VISIT_INTERVAL_S, Shop
from tests.lab.systems import CommandFailed, Role, SwarmHighlyAvailable

ROLLBACK_AFTER_S = 20.0
"""How long the operator waits for the site after the command of a bad deploy has returned."""
RECOVER_AFTER_S = 60.0
"""How long the operator waits for the site after a server is lost."""
POWER_ON = "power the server on"
_MIGRATION = """from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "{previous}")]
    operations = [migrations.RunSQL("select pg_sleep({seconds})")]
"""
# PostgreSQL answers the death of any child with a crash recovery. Pausing that stands in for a long log to replay.
_CRASH_DATABASE = """
import contextlib, os, pathlib, re, signal, sys, time

def signal_child(title, number):
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if re.match(b"postgres: ([a-z]+: )?" + title, pathlib.Path("/proc", pid, "cmdline").read_bytes()):
                os.kill(int(pid), number)
                return True

os.nice(-20)
assert signal_child(b"walwriter", signal.SIGKILL)
deadline = time.monotonic() + 30
while not signal_child(b"startup", signal.SIGSTOP):
    assert time.monotonic() < deadline, "the recovery was not seen"
time.sleep(float(sys.argv[1]))
signal_child(b"startup", signal.SIGCONT)
"""


@frozen
class Event:
    title: str
    apply: Callable[[Shop, Node], None]
    role: Role = Role.DATABASE
    """The server that the event hits. On a single server, only the events of this default role are distinct."""
    loses_server: bool = False


@frozen
class Outcome:
    """What an event has cost. The counts of orders are None if the database could not be read afterward."""

    visits: int
    failed: int
    """The failed visits, without those under way."""
    under_way: int
    """The failed visits that the balancer had sent to a lost server before its health check failed."""
    longest_wait_s: float
    lost: int | None = 0
    repeated: int | None = 0
    unhandled: int | None = 0
    interventions: Sequence[str] = ()
    problem: str = ""
    """Why the system has not recovered, or empty if it has."""


def deploy_change(shop: Shop, _: Node) -> None:
    """Release a new script, which gets a new hashed name."""
    _release_line(shop, shop.system.project / "shop/static/shop/order.js", "// ")


def change_variable(shop: Shop, _: Node) -> None:
    _release_line(shop, shop.system.project / ".env", "SHOP_NAME=")


def _release_line(shop: Shop, file: Path, prefix: str) -> None:
    """Replace the file's line that has this prefix, deploy, and check that visitors get the new text."""
    text = secrets.token_hex(8)
    lines = [line for line in file.read_text().splitlines() if not line.startswith(prefix)]
    file.write_text("\n".join([*lines, prefix + text, ""]))
    shop.system.deploy()
    try:
        wait_until(lambda: text in shop.content, "visitors get the new version")
    except TimeoutError as error:
        raise CommandFailed(str(error)) from error


def deploy_migration(shop: Shop, node: Node, seconds: float) -> None:
    """Release a change with a slow migration that locks no table."""
    existing = sorted(shop.system.project.glob("shop/migrations/0*.py"))
    new = existing[-1].with_stem(f"{len(existing) + 1:04}_slow")
    new.write_text(_MIGRATION.format(previous=existing[-1].stem, seconds=seconds))
    deploy_change(shop, node)
    if [new.stem] not in shop.query("select name from django_migrations"):
        raise CommandFailed("the new version runs without its migration")


def deploy_crash(shop: Shop, _: Node) -> None:
    """Release a version that builds and migrates, but whose web server exits at startup."""
    file = shop.system.project / "shop/wsgi.py"
    original = file.read_text()
    file.write_text(f"import missing_{secrets.token_hex(4)}\n{original}")
    with suppress(CommandFailed):
        shop.system.deploy()
    file.write_text(original)
    if not shop.wait_for_site(ROLLBACK_AFTER_S):
        _intervene(shop, shop.system.get_rollback_command())


def kill_web(shop: Shop, _: Node) -> None:
    web = shop.find_container("web")
    web.node.run(f"kill -KILL {web.read_pid()}")  # `docker kill` would turn off the restart policy.


def crash_database(_: Shop, node: Node, seconds: float) -> None:
    node.run("python3", "-c", _CRASH_DATABASE, str(seconds))


def restart_daemon(shop: Shop, node: Node) -> None:
    node.run("systemctl", "restart", shop.system.unit)


def freeze_daemon(shop: Shop, node: Node, seconds: float) -> None:
    pid = int(node.run("systemctl", "show", "--property=MainPID", "--value", shop.system.unit))
    assert pid, "the daemon is not running"
    node.run(f"kill -STOP {pid} && sleep {seconds} && kill -CONT {pid}")


def cut_link(_: Shop, node: Node, seconds: float) -> None:
    """Cut the server off from both its peers and its visitors."""
    node.network.cut(node.number)
    time.sleep(seconds)
    node.network.mend(node.number)


def fill_disk(_: Shop, node: Node, seconds: float) -> None:
    node.run("mountpoint", DISK)  # Otherwise this would fill the host's disk.
    # ext4 keeps what a failed `fallocate` has allocated, and `dd` takes the last blocks.
    filled = node.attempt(f"fallocate -l 9G {DISK}/filler; dd if=/dev/zero of={DISK}/rest bs=4k count=50000")
    assert filled.returncode and "dd: " in filled.stderr and "No space left" in filled.stderr, filled.stderr
    time.sleep(seconds)
    node.run(f"rm -f {DISK}/filler {DISK}/rest")


def reboot(_: Shop, node: Node) -> None:
    """Reboot without telling the orchestrator, as unattended upgrades do."""
    old_root = node.root
    node.attempt("reboot")

    def has_booted() -> bool:
        with suppress(FileNotFoundError):  # The machine is off.
            return node.root != old_root and (node.root / "run/lab/booted").exists()
        return False

    wait_until(has_booted, f"{node.name} has rebooted", 2 * START_S)


def reboot_all(shop: Shop, _: Node) -> None:
    """Reboot the servers one at a time. The command would refuse, without `--yes`, to take a service down."""
    assert isinstance(shop.system, SwarmHighlyAvailable)
    shop.system.run_on_workstation("node", "reboot", "--all")


def power_off(shop: Shop, node: Node) -> None:
    """Cut the power. The server stays off, unless the system has no other way to bring the site back."""
    shop.lab.power_off(node.name)
    if shop.wait_for_site(RECOVER_AFTER_S):
        return
    commands = shop.system.list_recovery_commands(node)
    for command in commands:
        _intervene(shop, command)
    if not commands:
        shop.interventions.append(POWER_ON)
        shop.lab.power_on(node.name)


def _intervene(shop: Shop, command: str) -> None:
    shop.interventions.append(command)
    shop.system.run(command)


_SERVERS = {Role.SPARE: "the server without data", Role.WEB: "the web server", Role.DATABASE: "the database server"}
EVENTS = {
    "deploy": Event("Good deploy", deploy_change),
    "deploy-crash": Event("Deploy that crashes", deploy_crash),
    "deploy-variable": Event("Changed variable", change_variable),
    "deploy-migration": Event("Migration of 40 s", partial(deploy_migration, seconds=40)),
    "kill-web": Event("Web task killed", kill_web),
    "crash-database": Event("Database recovers for 40 s", partial(crash_database, seconds=40)),
    "restart-daemon": Event("Daemon restarted", restart_daemon),
    "freeze-daemon": Event("Daemon frozen for 20 s", partial(freeze_daemon, seconds=20)),
    **{
        f"cut-{seconds}-{role}": Event(
            f"Link to {_SERVERS[role]} cut for {seconds} s", partial(cut_link, seconds=seconds), role, loses_server=True
        )
        for role in (Role.SPARE, Role.DATABASE)
        for seconds in (10, 30)
    },
    "fill-disk": Event("Disk full for 40 s", partial(fill_disk, seconds=40)),
    **{
        f"{action.lower()}-{role}": Event(f"{action} of {server}", apply, role, loses_server=True)
        for action, apply in (("Reboot", reboot), ("Power-off", power_off))
        for role, server in _SERVERS.items()
    },
    "rolling-reboot": Event("Rolling reboot", reboot_all),
}


def measure_event(shop: Shop, event: Event) -> Outcome:
    """Apply an event under traffic of its own, until the system has recovered or clearly does not."""
    node, before = shop.system.get_server(event.role), shop.audit_orders()
    started_at, problem = time.time(), ""
    shop.interventions.clear()
    with shop.run_traffic():
        time.sleep(random.uniform(1, 2) * VISIT_INTERVAL_S)  # A fixed delay would always hit the same step of a visit.
        try:
            event.apply(shop, node)
        except CommandFailed as error:
            problem = f"command failed: {error}"
        if not shop.wait_for_recovery():
            problem = problem or "not recovered"
    visits = [order for order in shop.ledger.orders if order.sent_at >= started_at]
    address = get_public_address(node)
    items = {item for item, server in shop.servers.items() if server == address}
    under_way = list_under_way(visits, items, shop.balancer.removed_at[address]) if event.loses_server else []
    counted = [order for order in visits if order not in under_way]
    try:
        after = shop.audit_orders()
    except RuntimeError as error:
        lost = repeated = unhandled = None
        problem = problem or f"database down: {error}"
    else:
        lost, repeated = len(after.lost - before.lost), len(after.repeated - before.repeated)
        unhandled = len(after.unhandled - before.unhandled)
        if shop.ledger.list_confirmed()[-1].item in after.unhandled:
            problem = problem or "worker stuck"
    failed, excused = (sum(1 for order in orders if order.error) for orders in (counted, under_way))
    wait_s, interventions = round(find_longest_wait(counted), 1), tuple(shop.interventions)
    return Outcome(len(visits), failed, excused, wait_s, lost, repeated, unhandled, interventions, problem)


def list_under_way(visits: Sequence[Order], items: Collection[str], removals: Sequence[float]) -> list[Order]:
    """Return the visits for the `items` of a lost server that began before the balancer first removed it."""
    started_at = min(order.sent_at for order in visits)
    removed_at = next((at for at in removals if at > started_at), started_at)
    return [order for order in visits if order.item in items and order.sent_at < removed_at]


def find_longest_wait(visits: Sequence[Order]) -> float:
    """Return the longest time from the start of a visit to its end or, if it failed, to the success of a later one."""
    longest_s, next_success_at = 0.0, max((order.answered_at for order in visits), default=0.0)
    for order in sorted(visits, key=lambda order: order.sent_at, reverse=True):
        if not order.error:
            next_success_at = min(next_success_at, order.answered_at)
        longest_s = max(longest_s, max(order.answered_at, next_success_at) - order.sent_at)
    return longest_s


def prepare_next_event(shop: Shop) -> bool:
    """Power on the servers that are off. Return False if the shop is not as it was deployed, and needs new servers."""
    if not shop.is_as_deployed():
        return False
    if not (stopped := [node for node in shop.system.nodes if not node.is_running]):
        return True
    for node in stopped:
        shop.lab.power_on(node.name)
    with shop.run_traffic():
        return shop.wait_for_recovery()
