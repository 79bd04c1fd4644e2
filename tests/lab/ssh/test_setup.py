"""Runs `swarm setup` and `swarm node add` against real sshd.

During each test, the process lists and then the logs are searched for tokens and the sudo password.
"""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from swarm.model.features import VERSION
from swarm.testing.daemons import wait_until
from tests.lab.packages import build_package
from tests.lab.servers import CLIENT_NEEDS, SshLab, get_public_address
from tests.lab.ssh.release import form_released_cluster, needs_release
from tests.lab.ssh.terminal import OpenTerminal, Terminal
from tests.lab.trees import SUDO_PASSWORD, Tree
from tests.released.releases import HELD_RELEASE

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS)]

SECRET_PATTERN = re.compile(rf"SWARM-\w+-\w{{20}}|{re.escape(SUDO_PASSWORD)}".encode())
KILL_DELAY_S = 0.3
"""Seconds between a step's line of progress and the kill, so that a long step is under way."""
MAIN_STEPS = "testing connections|installing the|creating|joining"
SSH_CONFIG = """
Host one
    HostName 203.0.113.2
    Port 2222
    User admin
    IdentityFile ~/.ssh/other_key
    IdentitiesOnly yes
    HostKeyAlias m1
Host two
    HostName 10.0.0.3
    ProxyJump admin@gate
Host three
    HostName gate
    Port 2203
    HostKeyAlias m3
Host four
    HostName 192.168.7.5
    ProxyJump gate
    HostKeyAlias m4
"""
# The gate forwards SSH and the cluster's ports to m3, and nothing to m4.
ROUTER = """
ip addr add 192.168.7.1/24 dev eth0
echo 1 >/proc/sys/net/ipv4/ip_forward
for name in all eth0; do echo 0 >/proc/sys/net/ipv4/conf/$name/send_redirects; done
nft 'table ip router {
    chain in {
        type nat hook prerouting priority -100
        fib daddr type local tcp dport 2203 dnat to 192.168.7.4:22
        fib daddr type local meta l4proto { tcp, udp } th dport { 4242, 4243, 4789 } dnat to 192.168.7.4
    }
    chain out { type nat hook postrouting priority 100; ip saddr 192.168.7.0/24 masquerade; }
}'
"""
BEHIND_ROUTER = "ip addr flush dev eth0; ip addr add 192.168.7.{}/24 dev eth0; ip route replace default via 192.168.7.1"
HOLD_APT_LOCK = (
    'import fcntl, os, time; file = open("/var/lib/dpkg/lock-frontend", "w"); fcntl.lockf(file, fcntl.LOCK_EX)\n'
    'while not os.path.exists("/run/release"): time.sleep(0.2)'
)


@contextmanager
def watch_for_secrets(lab: SshLab) -> Iterator[None]:
    """Fail if a secret appears in the arguments or the environment of a process in the lab, or in a log."""
    leaks, joins, is_over = set(), set(), threading.Event()

    def sample() -> None:
        while not is_over.wait(0.05):
            spaces = [lab.network.name, *(node.space.name for node in lab.machines.values())]
            inodes = {os.stat(f"/run/netns/{space}").st_ino for space in spaces}
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if (process / "ns/net").stat().st_ino in inodes:
                        arguments = (process / "cmdline").read_bytes()
                        joins.update([process] if b"swarm\0join\0" in arguments else [])
                        if SECRET_PATTERN.search(arguments + (process / "environ").read_bytes()):
                            leaks.add(arguments)

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield
    finally:
        is_over.set()
        sampler.join()
    assert joins, "the sampler must have seen `swarm join`"
    for node in lab.machines.values():
        paths = node.attempt(
            "find /var/log /run/swarm-ssh /var/lib/swarm-setup /var/lib/swarm/*.log /tmp -type f"
        ).stdout
        content = subprocess.run(node.inside("cat", "/dev/null", *paths.splitlines()), capture_output=True).stdout
        leaks.update([node.name] if SECRET_PATTERN.search(content) else [])
    assert not leaks, leaks


def run(lab: SshLab, line: str, exit_code: int = 0, stdin: str = "") -> subprocess.CompletedProcess[str]:
    print(f"swarm {line}", flush=True)
    done = lab.swarm(*line.split(), stdin=stdin)
    assert done.returncode == exit_code, done.stdout + done.stderr
    assert not SECRET_PATTERN.search((done.stdout + done.stderr).encode())
    return done


def ask(lab: SshLab, line: str) -> Any:
    return json.loads(run(lab, f"{line} --format json").stdout)


def check_cluster(lab: SshLab, expected: dict[str, str], machines: str) -> None:
    """Check through the new login that the cluster has exactly these nodes, one user and no token."""
    nodes = [view["node"] for view in ask(lab, "node ls")]
    assert sorted((node["description"]["hostname"], node["role"]) for node in nodes) == sorted(expected.items())
    assert {node["status"]["state"] for node in nodes} == {"ready"}
    assert len(ask(lab, "user ls")) == len(ask(lab, "context ls")) == 1
    assert ask(lab, "token ls") == []
    for name in machines.split():
        lab[name].run("systemctl is-active swarm && systemctl is-enabled swarm && test ! -e /var/lib/swarm-setup")


def answer_sudo(terminal: Terminal) -> str:
    """Type the sudo password when asked, wait for the command, and return what the terminal showed."""
    terminal.expect("sudo password for")
    terminal.type(f"{SUDO_PASSWORD}\n")
    assert (terminal.finish(), terminal.text.count("sudo password for")) == (0, 1), terminal.text
    assert not SECRET_PATTERN.search(terminal.text.encode())
    return terminal.text


def add_troubled_machines(lab: SshLab) -> None:
    lab.add("gate", Tree.PREPARED, files={"/etc/rc.local": "systemctl disable docker containerd" + ROUTER})
    noisy = {
        "/etc/ssh/sshd_config.d/site.conf": "Port 2222\nDisableForwarding yes\n",
        "/etc/bash.bashrc": "echo Welcome; printf '{ no newline'; echo warning >&2\n",
    }
    one = lab.add("m1", Tree.PREPARED, host_name="debian", files=noisy)
    lab.run_client("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", ".ssh/other_key").check_returncode()
    one.run("cat >/home/admin/.ssh/authorized_keys", stdin=(lab.home / ".ssh/other_key.pub").read_bytes())
    one.run("systemctl stop docker")
    lab.add("m2", Tree.PREPARED, host_name="debian").run("dpkg --remove restic")
    for number, name in ((4, "m3"), (5, "m4")):
        lab.add(name, Tree.PREPARED, host_name="debian", files={"/etc/rc.local": BEHIND_ROUTER.format(number)})
    (lab.home / ".ssh/config").write_text(SSH_CONFIG)


def test_setup_overcomes_troubles(lab: SshLab, open_terminal: OpenTerminal) -> None:
    """One cluster is set up despite all that goes wrong for the users of similar tools."""
    add_troubled_machines(lab)
    with subprocess.Popen(lab["m2"].inside("python3", "-c", HOLD_APT_LOCK)), watch_for_secrets(lab):
        command = lab.build_client_command("swarm", "setup", "one", "alice@two", "three", "--sudo-password", "-")
        try:
            with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as client:
                assert client.stdin and client.stderr
                print(SUDO_PASSWORD, file=client.stdin, flush=True)
                client.stdin.close()
                printed = ""
                for line in client.stderr:
                    printed += line
                    if re.match(r"alice@two: waiting for.* lock", line):
                        lab["m2"].run("touch /run/release")
            assert client.returncode == 0 and not SECRET_PATTERN.search(printed.encode()), printed
            lab["m2"].run("test -e /run/release && command -v restic")
        finally:
            lab["m2"].run("touch /run/release")
        assert "all is well" in printed and "no machine is renamed" in printed, printed
        assert "four is behind NAT" in answer_sudo(open_terminal("swarm", "node", "add", "alice@four"))
    check_cluster(lab, {**dict.fromkeys(("one", "two", "three"), "manager"), "four": "worker"}, "m1 m2 m3 m4")
    assert {lab[name].run("hostname") for name in ("m1", "m2", "m3", "m4")} == {"debian"}


def check_refusals(lab: SshLab) -> None:
    lab["m2"].run("nft", "table inet site { chain in { type filter hook input priority 0; udp dport 4243 drop; }; }")
    listen = "my $s = IO::Socket::IP->new(LocalPort => 4242, Listen => 1) or die; print qq(\\n); close STDOUT; <>"
    with subprocess.Popen(
        lab["m3"].inside("perl", "-MIO::Socket::IP", "-e", listen), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout and holder.stdout.readline()
        errors = run(lab, "setup m1 m2 m3 admin@10.0.0.1", exit_code=1).stderr
    assert "admin@10.0.0.1 and m1 are the same machine" in errors, errors
    assert "m1, m3 cannot reach m2 at 10.0.0.2 on UDP 4243" in errors, errors
    assert "TCP 4242 on m3 is in use by perl" in errors, errors
    lab["m2"].run("nft delete table inet site")
    assert "create a cluster as manager m1 at 10.0.0.1" in run(lab, "setup m1 m2 m3 --plan").stdout
    for node in lab.machines.values():
        node.run("test ! -e /opt/swarm && test ! -e /var/lib/swarm && test ! -e /var/lib/swarm-setup")


CLOUD_FIREWALL = """*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""


def follow_advice(lab: SshLab, printed: str, pattern: str) -> None:
    """Run the commands of the messages that match the pattern, whose group is the server, on that server."""
    advice = dict(re.findall(rf"{pattern}[^`\n]*`([^`]*)`", printed))
    assert sorted(advice) == sorted(lab.machines), printed
    for name, command in advice.items():
        print(f"{name}# {command}")
        lab[name].run(command)


def list_ingress_findings(lab: SshLab) -> list[dict[str, Any]]:
    findings = json.loads(lab.swarm("doctor", "--format", "json").stdout)["findings"]
    return [finding for finding in findings if finding["check"] == "ingress"]


def test_setup_and_doctor_open_the_firewall_of_a_cloud_image(lab: SshLab) -> None:
    """The image closes everything but SSH. The printed commands open it, also for the next boot."""
    files = {"/etc/iptables/rules.v4": CLOUD_FIREWALL, "/etc/rc.local": "iptables-restore </etc/iptables/rules.v4"}
    for name in ("m1", "m2"):
        lab.add(name, Tree.PREPARED, files=files)
    follow_advice(lab, run(lab, "setup m1 m2", exit_code=1).stderr, r"error: \w+ cannot reach (\w+) at")
    follow_advice(
        lab, run(lab, "setup m1 m2 --plan").stderr, r"the firewall of (\w+) \(iptables\) closes TCP 80, TCP 443"
    )
    lab.power_on("m2")
    assert "warning" not in run(lab, "setup m1 m2").stderr
    lab.swarm(
        "svc", "create", "--name", "web", "--detach", "--route", "shop.test:8000", "--", "sleep", "600"
    ).check_returncode()
    wait_until(lambda: "haproxy" in lab["m2"].run("ss -lntp"), "the proxy listens")
    assert list_ingress_findings(lab) == []

    lab["m2"].run("iptables -D INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT")
    (finding,) = list_ingress_findings(lab)
    print(lab.swarm("doctor").stdout)
    assert (finding["on"], finding["is_suggestion"]) == ("m2", False)
    lab["m2"].run(finding["remedy"])
    assert list_ingress_findings(lab) == []
    with lab.network.entered():
        socket.create_connection((get_public_address(lab["m2"]), 443), 5).close()


def parse_progress(line: bytes) -> tuple[str, str]:
    """Return the server and the step of a line of progress. Each server's join counts as a step of its own."""
    server, _, step = re.sub(r" \(\d+ s\)", "", line.decode()).partition(":")
    return server, f"{step.strip()} ({server})" if "joining" in step else step.strip()


def kill_in_new_step(lab: SshLab, servers: list[str], steps: str, killed_in: set[str]) -> bool:
    """Run the setup, and kill it in the first matching step that is not in `killed_in`. Return False if it succeeds."""
    command = lab.build_client_command("swarm", "setup", *servers)
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    ) as client:
        assert client.stderr
        printed = b""
        for line in client.stderr:
            printed += line
            server, step = parse_progress(line)
            if server in servers and re.match(steps, step) and step not in killed_in:
                time.sleep(KILL_DELAY_S)
                client.kill()
                # A short step is over by now, and the kill has hit later ones, which may never run again.
                later = {it for name, it in dict(map(parse_progress, client.stderr)).items() if name in servers} - {
                    step
                }
                print(f"killed the client: {step}", *(f"by then {it}" for it in sorted(later)), sep=", ", flush=True)
                killed_in.update({step, *later})
                return True
    assert client.returncode == 0 and not SECRET_PATTERN.search(printed), printed.decode()
    return False


@pytest.mark.soak
@pytest.mark.parametrize("steps", [MAIN_STEPS, ""], ids=["main", "all"])
def test_killed_setup_continues(lab: SshLab, steps: str) -> None:
    """Wrong servers are refused. The client is then killed in each of these steps, and run again."""
    servers = ["m1", "m2", "m3"]
    for name in servers:
        lab.add(name, Tree.PREPARED)
    check_refusals(lab)
    killed_in: set[str] = set()
    with watch_for_secrets(lab):
        while kill_in_new_step(lab, servers, steps, killed_in):
            servers.append(servers.pop(0))
    check_cluster(lab, dict.fromkeys(servers, "manager"), "m1 m2 m3")
    assert {"creating the cluster", "creating a join token", "creating your login"} <= killed_in


@pytest.mark.soak
def test_setup_needs_no_ipv4(lab: SshLab) -> None:
    lab.network.run("ip", "addr", "add", "fd00::fe/64", "dev", "wire", "nodad")
    for number in (1, 2):
        addresses = f"ip -4 addr flush dev eth0; ip addr add fd00::{number}/64 dev eth0 nodad"
        lab.add(f"m{number}", Tree.PREPARED, host_name="localhost", files={"/etc/rc.local": addresses})
    (lab.home / ".ssh/config").write_text("Host fd00::1\nHostKeyAlias m1\nHost fd00::2\nHostKeyAlias m2\n")
    with watch_for_secrets(lab):
        result = ask(lab, "setup root@[fd00::1] fd00::2")
    assert sorted(node["address"] for node in result["nodes"]) == ["fd00::1", "fd00::2"], result
    assert result["doctor"]["findings"] == [], result
    check_cluster(lab, {"node-fd00-1": "manager", "node-fd00-2": "worker"}, "m1 m2")


@pytest.mark.soak
@needs_release
def test_setup_adopts_released_cluster(lab: SshLab) -> None:
    """A cluster of the old release, built by hand, gets one node from that package and one during a held upgrade."""
    for name in ("m1", "m2", "m3"):
        lab.add(name, Tree.PREPARED)
    form_released_cluster(lab["m1"])
    run(lab, "setup m1")
    assert "run `swarm cluster upgrade` first" in run(lab, "node add m2", exit_code=1).stderr
    lab["m3"].run("ip addr add 10.0.0.103/24 dev eth0")  # Its own connections come from the first address.
    with watch_for_secrets(lab):
        run(lab, f"node add m2 --package {build_package(HELD_RELEASE.commit)}")
    run(lab, "cluster upgrade")
    added = ask(lab, "node add m3 --role manager --advertise 10.0.0.103")
    assert "10.0.0.103" in [node["address"] for node in added["nodes"]], added
    assert {view["node"]["description"]["version"] for view in ask(lab, "node ls")} == {HELD_RELEASE.protocol}
    run(lab, "cluster upgrade --finalize")
    assert {view["node"]["description"]["version"] for view in ask(lab, "node ls")} == {VERSION}
    check_cluster(lab, {"m1": "manager", "m2": "worker", "m3": "manager"}, "m1 m2 m3")
