"""Tests the Debian package on an emulated server with systemd and Debian's kernel. It needs an x86-64 host.

After each disturbance, one stack must return to its declared state unaided, with every acknowledged row. The tests assert
states and their order, and never a duration. In this order they all share one server (see `conftest.py`).
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from swarm.model.features import VERSION
from tests.lab.packages import BUILD_NEEDS
from tests.lab.qemu.shop import FOLDER, Shop
from tests.lab.servers import CLIENT_NEEDS
from tests.lab.ssh.release import needs_release
from tests.lab.trees import Tree, build_tree
from tests.released.releases import LAST_RELEASE

pytestmark = [
    pytest.mark.lab,
    pytest.mark.soak,
    pytest.mark.alone,
    pytest.mark.timeout(3 * 3600),
    pytest.mark.needs("qemu-system-x86_64", "qemu-img", "mkfs.ext4", "setpriv", *CLIENT_NEEDS, *BUILD_NEEDS),
]

DRAIN_S = 100
"""Seconds that web takes to stop at the reboot. systemd's default timeout is 90."""
UNIT_CGROUP = "0::/system.slice/swarm.service"
OOM_KILLS = 3
"""The number of processes that the kernel must kill before the memory is released."""
READ_BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
READ_DATABASE_LOGS = (
    "docker ps --all --quiet --filter name=shop_db | "
    "xargs -n 1 docker logs --since $(sed -n 's/^btime //p' /proc/stat) 2>&1"
)
"""Prints what db's containers have logged since the boot."""
RESTART_NETWORKD = (
    "ip monitor rule >/tmp/rules & systemctl restart systemd-networkd && networkctl reconfigure eth0 && "
    "/usr/lib/systemd/systemd-networkd-wait-online --interface=eth0; code=$?; kill $!; cat /tmp/rules; exit $code"
)
"""Restarts networkd, and prints the changes to routing rules."""


@needs_release
def test_upgrade_restarts_no_task(released_shop: Shop) -> None:
    """Upgrade to the client's wheel, undo that, upgrade to the package, and finalize. No task restarts but db's, because
    an emulated daemon takes longer to restart than a lease of the old protocol lasts.
    """
    shop = released_shop
    tasks = _list_lasting_tasks(shop, except_service="shop_db")
    for flags, protocols in (
        ((), (LAST_RELEASE.protocol, VERSION)),
        (("--undo",), (LAST_RELEASE.protocol, LAST_RELEASE.protocol)),
        ((f"--package={shop.package}",), (LAST_RELEASE.protocol, VERSION)),
        (("--finalize", "--yes"), (VERSION, VERSION)),
    ):
        daemon = _get_daemon_pid(shop)
        shop.run_client("cluster", "upgrade", *flags)
        assert _read_protocols(shop) == protocols, f"the node's and the program's protocols are not {protocols}"
        assert _get_daemon_pid(shop) != daemon, "the old daemon still runs"
        shop.assert_unit_runs_node()
        shop.wait_for_declared_state()
        assert _list_lasting_tasks(shop, except_service="shop_db") == tasks, "tasks were replaced"
    shop.swarm("cluster", "update", "--replace-after=default")


def test_unit_holds_processes(shop: Shop) -> None:
    """The daemon, the proxy and plain processes belong to the unit. Only tasks are exposed to the OOM killer."""
    protected = {"the daemon": _get_daemon_pid(shop), **{f"proxy {pid}": pid for pid in _list_proxy_pids(shop)}}
    clock, worker = (shop.server.run(f"pgrep -of '^[^ ]*sh {FOLDER}/shop.sh {name}$'") for name in ("clock", "worker"))
    for name, pid in {**protected, "clock": clock, "worker": worker}.items():
        cgroup, score = shop.server.run(f"cat /proc/{pid}/cgroup /proc/{pid}/oom_score_adj").split()
        shop.log(f"{name}: {cgroup}, oom_score_adj {score}")
        assert cgroup.startswith(UNIT_CGROUP) or name == "worker", f"{name} is in {cgroup}"
        assert int(score) < 0 if name in protected else int(score) == 0, f"{name} has oom_score_adj {score}"


def test_unit_is_exempt_from_needrestart(shop: Shop) -> None:
    """The line that the unit writes has passed through systemd's quoting and the shell's."""
    written = shop.server.run("cat /etc/needrestart/conf.d/trio-swarm.conf")
    assert written == "$nrconf{override_rc}{qr(^swarm[.]service)} = 0;"


def test_reboot_stops_tasks_in_order(shop: Shop) -> None:
    """Reboot over SSH. Dependents stop first, each with its own signal and its whole grace period, and names still resolve."""
    shop.run(f"echo {DRAIN_S} >{FOLDER}/drain-seconds")
    earlier = len(shop.read_events())
    boot_id = shop.server.run(READ_BOOT_ID)
    shop.run_client("node", "reboot", "--all", "--stop-jobs", meanwhile=shop.server.complete_reboot)
    assert shop.server.run(READ_BOOT_ID) != boot_id, "the server did not reboot"
    spec = _inspect_node(shop)["spec"]
    assert (spec["availability"], spec["labels"]) == ("active", {}), f"the reboot left the node with {spec}"
    shop.run(f"rm {FOLDER}/drain-seconds")
    shop.wait_for_declared_state()
    events = shop.read_events()[earlier:]
    shop.log(f"events: {', '.join(events)}")
    for name, expected in {
        "web": ["got USR1", "reached db", "stopped", "started"],
        "clock": ["got USR1", "stopped", "started"],
        "worker": ["got TERM", "stopped", "started"],
        "migrate": ["got TERM", "stopped", "started"],
    }.items():
        recorded = [event.removeprefix(f"{name} ") for event in events if event.startswith(f"{name} ")]
        assert recorded == expected, f"{name} recorded {recorded}, not {expected}"
    database_log = shop.server.run(READ_DATABASE_LOGS)
    assert "database system was shut down at" in database_log, f"db was not stopped cleanly:\n{database_log}"


def test_power_cut_loses_no_row(shop: Shop) -> None:
    """Cut the power while rows are being written."""
    shop.log("cutting the power, and booting")
    shop.server.power_off()
    shop.server.power_on()
    shop.wait_for_declared_state()


def test_stack_outlasts_docker_restart(shop: Shop) -> None:
    """Restart the Docker Engine, which stops all containers."""
    shop.run("systemctl restart docker")
    shop.wait_for_declared_state()


def test_stack_outlasts_nftables_restart(shop: Shop) -> None:
    """Restart nftables, which deletes all rules, including those with which the engine masquerades containers."""
    tasks = _list_lasting_tasks(shop)
    shop.run("nft add table inet canary && systemctl restart nftables && ! nft list table inet canary")
    shop.wait_for_declared_state()
    assert _list_lasting_tasks(shop) == tasks, "tasks were replaced"


def test_stack_outlasts_networkd_restart(shop: Shop) -> None:
    """Restart systemd-networkd, which deletes the routing rules that it takes for leftovers."""
    tasks = _list_lasting_tasks(shop)
    changes = shop.run(RESTART_NETWORKD)
    shop.wait_for_declared_state()
    assert "Deleted" not in changes, f"networkd deleted rules:\n{changes}"
    assert _list_lasting_tasks(shop) == tasks, "tasks were replaced"


def test_daemon_outlasts_memory_exhaustion(shop: Shop) -> None:
    """Run a container that takes all memory. The kernel spares the daemon and the proxy."""
    daemon, proxies, kills = _get_daemon_pid(shop), _list_proxy_pids(shop), _count_oom_kills(shop)
    # Like a pre-forking server, it has many processes, and each is smaller than the daemon.
    grow = "dd if=/dev/zero bs=30M count=1 2>/dev/null | sleep 9999 & sleep 0.3"
    hog = f"until [ $(grep ^oom_kill /proc/vmstat | cut -c 10-) -ge {kills + OOM_KILLS} ]; do {grow}; done"
    shop.run(f"docker run --rm --network none busybox:lab sh -c '{hog}' || true")
    shop.wait_for_declared_state()
    assert _count_oom_kills(shop) > kills, "the server did not run out of memory"
    assert _get_daemon_pid(shop) == daemon, "the daemon was restarted"
    killed = shop.server.run("dmesg | grep -o 'Killed process [0-9]*' | cut -d ' ' -f 3").split()
    assert not set(proxies) & set(killed), "the kernel killed the proxy"


def test_finished_job_starts_dependent(shop: Shop) -> None:
    """Let the job finish at last. Only now does the service that waits for it start."""
    shop.finish_job()


def test_upgrade_from_this_version_keeps_at_most_one_tasks(finished_shop: Shop) -> None:
    """Upgrade from the package to the client's wheel, and undo that. No task restarts, however slow the daemon is."""
    shop = finished_shop
    tasks = _list_lasting_tasks(shop)
    for flags in ((), ("--undo",)):
        daemon = _get_daemon_pid(shop)
        shop.run_client("cluster", "upgrade", *flags)
        assert _get_daemon_pid(shop) != daemon, "the old daemon still runs"
        shop.assert_unit_runs_node()
        shop.wait_for_declared_state()
        assert _list_lasting_tasks(shop) == tasks, "tasks were replaced"


def test_up_starts_unit(abandoned_shop: Shop) -> None:
    """Leave, and create a new cluster. `up --detach` starts the unit, and the next command works."""
    shop = abandoned_shop
    shop.run("swarm leave --force")
    shop.run("swarm up --detach --hostname fresh")
    assert "fresh" in shop.swarm("node", "ls"), "the node ignored --hostname"
    shop.assert_unit_runs_node()


def test_joined_node_publishes_ports(abandoned_shop: Shop) -> None:
    """Leave, and join a second node. Published ports work between them, with strict `rp_filter` and across networkd."""
    shop = abandoned_shop
    server = shop.server
    manager = shop.lab.hardware.add_machine("manager", build_tree(Tree.PREPARED), source=None)
    manager.run("cat >/swarm.deb && dpkg --install /swarm.deb", stdin=shop.package.read_bytes())
    manager.wait_for_engine()
    manager.run(f"swarm up --detach --advertise {manager.address}:4242")
    manager.run("swarm cluster update --heartbeat-period 10s")
    shop.run("swarm leave --force")
    shop.run("echo 'net.ipv4.conf.*.rp_filter=1' >/etc/sysctl.d/90-strict.conf && systemctl restart systemd-sysctl")
    shop.run(f"swarm join --detach --token {manager.run('swarm token worker -q')} {manager.address}:4242")
    shop.swarm("status")
    shop.assert_unit_runs_node()

    options = f"--publish 8080:80 --constraint node.hostname=={server.name} --no-resolve-image --image busybox:lab"
    manager.run(f"swarm svc create --detach --name files {options} -- httpd -f -h /etc")
    page = (manager.address, 8080, "/hostname")
    shop.retry(lambda: shop.fetch(*page))
    changes = shop.run(RESTART_NETWORKD)
    assert "Deleted" not in changes, f"networkd deleted rules:\n{changes}"
    shop.fetch(*page)
    shop.run("systemctl restart systemd-sysctl")  # This makes the filter strict on the node's own devices too.
    shop.retry(lambda: shop.fetch(*page))


def test_setup_from_wheel(abandoned_shop: Shop) -> None:
    """Remove the package, and set the server up again with the client's own wheel, as `swarm setup` does by default."""
    shop = abandoned_shop
    shop.run("swarm leave --force && dpkg --purge trio-swarm")
    shop.run_client("setup", shop.destination, "--name=wheel")
    shop.assert_unit_runs_node()
    shop.run_client("node", "reboot", "--all", "--plan")  # It refuses a node that would not start at boot.
    shop.run_client("svc", "create", "--name=idle", "--", "sleep", "9999")
    cgroup = shop.server.run("cat /proc/$(pgrep -nfx '[^ ]*sleep 9999')/cgroup")
    assert cgroup.startswith(UNIT_CGROUP), f"the task is in {cgroup}"


def _inspect_node(shop: Shop) -> dict[str, Any]:
    (view,) = json.loads(shop.swarm("node", "ls", "--format=json"))
    return view["node"]


def _read_protocols(shop: Shop) -> tuple[int, int]:
    """Return the protocol version that the node reports, and that of its program."""
    description = _inspect_node(shop)["description"]
    return description["version"], description["program_protocol_version"] or description["version"]


def _list_lasting_tasks(shop: Shop, except_service: str = "") -> set[str]:
    """Return the IDs of the running tasks."""
    return {view["task"]["id"] for view in shop.list_running_tasks() if view["service_name"] != except_service}


def _get_daemon_pid(shop: Shop) -> str:
    return shop.server.run("systemctl show --value --property MainPID swarm")


def _list_proxy_pids(shop: Shop) -> list[str]:
    return shop.server.run("pgrep -f '^[^ ]*haproxy .*/run/swarm/'").split()


def _count_oom_kills(shop: Shop) -> int:
    return int(shop.server.run("grep '^oom_kill ' /proc/vmstat").split()[1])
