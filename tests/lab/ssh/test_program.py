"""Installs system packages and programs on lab servers, replaces the programs, and takes them back.

The functions of `swarm/commands/servers/program.py` run as the lab's client, through the real `ssh`.
"""

from __future__ import annotations

import importlib
import itertools
import json
import shutil
import subprocess
import tempfile
from importlib import metadata
from pathlib import Path

import pytest

from swarm.commands.servers.wheel import format_wheel_name, pack_wheel, read_package_files
from swarm.testing.daemons import wait_until
from tests.lab.cache import build_once
from tests.lab.host import run_long
from tests.lab.machines import Node
from tests.lab.packages import build_package
from tests.lab.servers import CLIENT_NEEDS, SshLab
from tests.lab.ssh.release import needs_release
from tests.lab.trees import PYTHON, Tree
from tests.released.releases import HELD_RELEASE

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS)]

CLIENT = ("python", "-m", "tests.lab.ssh.program_client")
FILES = {
    "deb": "released.deb",
    "archive": "released.tar.gz",
    "wheel": format_wheel_name(HELD_RELEASE.version),
    "own": "",
}
"""The programs in the lab's shared directory. All but the client's own are the old release."""
FIND_TASK = "pgrep -fx '[a-z/]*sleep 86400'"
UNIT = "/etc/systemd/system/swarm.service"
_PRINT_UNIT = (
    f"ln -s /opt/swarm/bin/swarm /usr/local/bin; swarm unit >{UNIT}; systemctl daemon-reload; systemctl enable swarm"
)
INSTALL_BY_HAND = {
    "deb": "dpkg -i /mnt/shared/released.deb",
    "archive": f"tar -xzf /mnt/shared/released.tar.gz -C /opt; {_PRINT_UNIT}",
    "wheel": f"python3 -m venv /opt/swarm; /opt/swarm/bin/pip install -q /mnt/shared/{FILES['wheel']}; {_PRINT_UNIT}",
}
PAIRS = [
    pytest.param(*pair, marks=() if pair == ("deb", "own") else pytest.mark.soak)
    for pair in itertools.product((*INSTALL_BY_HAND, "setup-deb", "setup-wheel"), ("own", "deb", "archive"))
    if pair != ("setup-deb", "deb")  # the client does not replace a file that it has installed with the same one
]
INSTALL_WITH_OLD_PYTHON = f"""
mkdir /opt/old; tar -xzf /mnt/shared/released.tar.gz -C /opt/old; cd /opt/old/swarm; rm pyvenv.cfg
bin/python3.11 -m venv --without-pip /opt/swarm; cp -a lib/python3.11/site-packages /opt/swarm/lib/python3.11
printf '#!/opt/swarm/bin/python3.11\\nfrom swarm.__main__ import main\\nmain()\\n' >/opt/swarm/bin/swarm
chmod +x /opt/swarm/bin/swarm; {_PRINT_UNIT}
"""
"""Makes a virtual environment of the old release, as pip would on a distribution with Python 3.11."""
ADD_EXECUTOR = """
cd $(echo $0/lib/python3.1[1-9]/site-packages); mkdir extra-1.dist-info
printf 'Metadata-Version: 2.1\\nName: extra\\nVersion: 1\\n' >extra-1.dist-info/METADATA
printf '[swarm.executors]\\nextra = extra:factory\\n' >extra-1.dist-info/entry_points.txt
echo 'from swarm.executors.base import ExecutorUnavailable
def factory(context): raise ExecutorUnavailable("idle")' >extra.py
ls extra.py extra-1.dist-info/* | sed 's/$/,,/' >/tmp/RECORD; mv /tmp/RECORD extra-1.dist-info
"""
HOLD_LOCK = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); print(flush=True); input()"
BUILD_STUB = """
mkdir -p /tmp/$0/DEBIAN; cd /tmp/$0
printf '%s\\n' "Package: $0" Version:1 Architecture:all Maintainer:m Description:d Conflicts:docker.io >DEBIAN/control
(eval "$1"); dpkg-deb --build . ../$0.deb
"""
DOCKER_CE = """
mkdir -p usr/bin usr/lib/systemd/system
printf '#!/bin/sh\\nexec sleep infinity\\n' >usr/bin/dockerd; chmod +x usr/bin/dockerd
ln -s ../bin/dockerd /usr/sbin/dockerd
cd usr/lib/systemd/system
printf '[Service]\\nExecStart=/usr/bin/dockerd\\n[Install]\\nWantedBy=multi-user.target\\n' >docker.service
"""


def act(lab: SshLab, *actions: str) -> dict:
    """Return the installation after the actions, with the client's messages as `printed`."""
    done = lab.run_client(*CLIENT, *actions, cwd=lab.hardware.shared)
    assert done.returncode == 0, done.stderr
    return {**json.loads(done.stdout), "printed": done.stderr}


def refuse(lab: SshLab, *actions: str) -> str:
    done = lab.run_client(*CLIENT, *actions, cwd=lab.hardware.shared)
    assert done.returncode == 1 and "Traceback (most" not in done.stderr.replace("| Traceback", ""), done
    return done.stderr


def write_programs(directory: Path) -> None:
    """Write the old release in each form, and a wheel whose daemon fails."""
    package = build_package(HELD_RELEASE.commit)
    run_long("cp", str(package), str(directory / FILES["deb"]))
    with tempfile.TemporaryDirectory() as root:
        run_long("dpkg-deb", "--extract", str(package), root)
        run_long(
            "tar", "-c", "-I", "gzip -1", "-f", str(directory / FILES["archive"]), "-C", f"{root}/usr/lib", "swarm"
        )
        site, info = (
            Path(root, "usr/lib/swarm/lib/python3.11/site-packages"),
            f"trio_swarm-{HELD_RELEASE.version}.dist-info",
        )
        files = read_package_files(site / "swarm")
        files |= {f"{info}/{name}": (site / info / name).read_bytes() for name in ("METADATA", "entry_points.txt")}
    (directory / FILES["wheel"]).write_bytes(pack_wheel(files, info))
    files["swarm/actors/node/daemon.py"] += b"\ndef run_daemon(*_): raise SystemExit('this daemon is broken')\n"
    (directory / "broken.whl").write_bytes(pack_wheel(files, info))


def add_node(lab: SshLab, kind: str) -> Node:
    """Boot a server with a node of the old release, installed by hand or, for `setup-KIND`, by the client."""
    programs = build_once("released-programs", write_programs, build_package(HELD_RELEASE.commit), FILES, pack_wheel)
    for file in programs.iterdir():
        shutil.copy(file, lab.hardware.shared)
    node = lab.add("m1", Tree.PREPARED)
    node.run("systemctl disable --now docker containerd haproxy")
    if kind.startswith("setup-"):
        act(lab, f"stage={FILES[kind.removeprefix('setup-')]}", "activate")
    else:
        node.run(f"set -e; {INSTALL_WITH_OLD_PYTHON if kind == 'old-python' else INSTALL_BY_HAND[kind]}")
    node.run(
        f"swarm up --detach --executor process --advertise {node.address}:4242 && swarm stop && systemctl start swarm"
    )
    wait_until(lambda: not node.attempt("swarm service ls").returncode, "the node answers", 120)
    node.run("swarm service create --name idle -- sleep 86400; echo 12 >/var/lib/swarm/held-version")
    wait_until(lambda: not node.attempt(FIND_TASK).returncode, "the task runs", 120)
    return node


def observe(node: Node) -> dict[str, str]:
    """Return what an undo must restore."""
    assert node.run("systemctl is-enabled swarm; systemctl is-active swarm").split() == ["enabled", "active"]
    node.run("runuser -u guest -- swarm --version && swarm status")
    return {
        "unit": node.run("systemctl cat swarm"),
        "task": node.run(FIND_TASK),
        "code": node.run("cat $(dirname $(readlink -f $(which swarm)))/../lib/*.1[1-9]/site-packages/swarm/cli.py"),
        "package": node.attempt("dpkg -s trio-swarm; dpkg -L trio-swarm | sort").stdout,
        "differences": node.attempt("dpkg --verify trio-swarm").stdout,
    }


def get_pid(node: Node, unit: str = "swarm") -> str:
    return node.run(f"systemctl show --property MainPID --value {unit}")


@needs_release
@pytest.mark.parametrize(("old", "new"), PAIRS)
def test_replacement_is_undone(lab: SshLab, old: str, new: str) -> None:
    node = add_node(lab, old)
    first = act(lab)
    home = first["home"]
    assert home == ("/usr/lib/swarm" if old.endswith("deb") else "/opt/swarm") and first["is_daemon_current"]
    node.run("sh", "-ec", ADD_EXECUTOR, home)
    node.run(f"mkdir -p {home}/share/mine; touch {home}/bin/mine {home}/share/mine/notes")
    before, pid = observe(node), get_pid(node)

    act(lab, f"stage={FILES[new]}")
    assert (observe(node), get_pid(node)) == (before, pid), "staging changed the server"
    upgraded, after = act(lab, "activate"), observe(node)
    assert upgraded["previous_digest"] == first["digest"] != upgraded["digest"] and not upgraded["is_unfinished"]
    assert after["task"] == before["task"] and get_pid(node) != pid and "warning" not in upgraded["printed"]
    assert ("Type=notify" in after["unit"]) == (after["code"] != before["code"]) == (new == "own")
    assert after["differences"] == before["differences"] and "site-packages/extra.py" not in after["package"]
    node.run(f"{home}/bin/python3 -c 'import extra' && {home}/bin/python3 -m pip --version")
    node.run(f"ls {home}/bin/mine {home}/share/mine/notes && touch {home}/bin/later")

    pid = get_pid(node)
    act(lab, f"stage={FILES[new]}", "activate")
    assert get_pid(node) == pid, "a second run restarted the daemon"

    # The command starts the daemon through the unit only if both belong to one installation. The old release never does.
    if new == "own":
        node.run("swarm stop && swarm up --detach && systemctl is-active swarm")

    node.run("rm -r /srv/wheels /srv/debian")
    reverted = act(lab, "revert", "discard_previous")
    assert (reverted["digest"], reverted["previous_digest"]) == (first["digest"], "")
    assert reverted["is_daemon_current"] and not reverted["is_unfinished"]
    assert observe(node) == before
    assert node.run("find /opt /usr/lib -maxdepth 1 -name 'swarm*'") == home
    node.run(f"ls {home}/bin/mine {home}/bin/later")


@needs_release
@pytest.mark.soak
def test_failed_replacement_keeps_node(lab: SshLab) -> None:
    node = add_node(lab, "archive")
    node.run(f"sed -i 's/^RestartSec=2/RestartSec=3/' {UNIT}; systemctl daemon-reload")
    before, original = observe(node), act(lab)["digest"]

    assert "this daemon is broken" in refuse(lab, "stage=broken.whl", "activate")
    assert observe(node) == before

    node.run("touch /opt/swarm/compose.yaml")
    assert "/opt/swarm/compose.yaml" in refuse(lab, "stage=")
    node.run("rm /opt/swarm/compose.yaml")

    # The power fails between the two renames.
    act(lab, f"stage={FILES['deb']}")
    node.run(f"cp {UNIT} /opt/swarm/.setup/unit; systemctl stop swarm; mv /opt/swarm /opt/swarm.replaced")
    assert f"{UNIT} is kept" in act(lab, f"stage={FILES['deb']}", "activate")["printed"]
    assert observe(node) == before

    # A second upgrade, of a daemon that was started by hand, keeps the first previous program.
    node.run("systemctl stop swarm && swarm up --detach")
    assert act(lab, f"stage={FILES['archive']}", "activate")["previous_digest"] == original
    assert act(lab, "revert")["digest"] == original
    assert observe(node) == before


@pytest.mark.soak
@needs_release
def test_removed_python_is_repaired(lab: SshLab) -> None:
    """Upgrades of the distribution remove the Python that the program was installed with."""
    node = add_node(lab, "old-python")
    node.run("sh", "-ec", ADD_EXECUTOR, "/opt/swarm")
    before, digest = observe(node), act(lab)["digest"]

    # An environment made by hand breaks, and is repaired under its running daemon, which must be unlocked afterward.
    node.run("swarm cluster update --autolock && mv /opt/old /opt/gone")
    for command in (("cluster", "upgrade", "m1"), ("setup", "m1", "--plan")):
        assert "run `swarm setup`" in (printed := lab.swarm(*command).stderr), printed
    assert not (done := lab.swarm("setup", "m1")).returncode, done.stderr
    assert observe(node) == {**before, "unit": before["unit"].replace("python3.11", "python3")}, done.stderr
    repaired = act(lab)
    assert (repaired["digest"], repaired["previous_digest"], repaired["environment_version"]) == (digest, "", [3, 13])
    node.run("/opt/swarm/bin/python3.11 -c 'import extra' && swarm cluster update --no-autolock")

    # An environment made by the client outlives the system's Python.
    node.run("apt-get purge --yes libpython3.13-minimal && test ! -e /usr/lib/python3.13/os.py")
    lab.power_off("m1")
    lab.power_on("m1")
    wait_until(lambda: "idle" in lab.swarm("service", "ls").stdout, "the node is back", 120)

    # If it breaks all the same, the first failure names the repair, which needs no running node.
    node.run("systemctl stop swarm; rm /opt/swarm/lib/interpreter/lib/*/lib-dynload/_sqlite3*")
    for command in (("service", "ls"), ("cluster", "upgrade")):
        assert "`swarm setup`" in (printed := lab.swarm(*command).stderr), printed
    assert not (done := lab.swarm("setup", "m1")).returncode, done.stderr
    assert "idle" in lab.swarm("service", "ls").stdout


@pytest.mark.soak
@needs_release
def test_upgrade_takes_newer_python(lab: SshLab) -> None:
    """An upgrade moves a working environment to the system's newer Python, and an undo moves it back."""
    node = add_node(lab, "old-python")
    assert act(lab, "stage=", "activate")["environment_version"] == [3, 13]
    node.run("/opt/swarm/bin/python3.11 -I -S -c 'import resource'")  # as a guard of the former daemon does
    assert act(lab, "revert")["environment_version"] == [3, 11]


@pytest.mark.soak
def test_install_on_used_server(lab: SshLab) -> None:
    """The server has the owner's files in swarm's place, a strict umask, a noexec /tmp, and another mirror."""
    node = lab.add("m1", Tree.PREPARED)
    node.run("systemctl disable --now docker containerd haproxy")
    for path in ("/opt/swarm/share/data", "/opt/swarm/bin/swarm", "/opt/swarm.previous/compose.yaml"):
        node.run(f"mkdir -p $(dirname {path}); touch {path}")
        assert "move your files" in refuse(lab, "stage=", "activate")
        node.run(f"test -e {path} && rm -r /opt/swarm*")

    # The mirror lacks the client's version of mdurl, and has newer versions of it and of tzdata.
    for name, version in (("mdurl", "0.9999"), ("tzdata", "9999")):
        info = f"{name}-{version}.dist-info"
        files = read_package_files(Path(importlib.import_module(name).__file__).parent)
        files[f"{info}/METADATA"] = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n".encode()
        (lab.folder / f"shared/{name}-{version}-py3-none-any.whl").write_bytes(pack_wheel(files, info))
    node.run("rm /srv/wheels/mdurl-*; mv /mnt/shared/*9999-*.whl /srv/wheels")
    node.run("echo 'Defaults umask=077' >/etc/sudoers.d/umask; mount -t tmpfs -o noexec tmp /tmp")
    printed = act(lab, "stage=", "activate")["printed"]
    versions = node.run("/opt/swarm/bin/pip freeze").split()
    assert {"mdurl==0.9999", f"tzdata=={metadata.version('tzdata')}"} <= set(versions), versions
    assert "mdurl==" in printed and "tzdata" not in printed
    node.run("apt-get autoremove --yes && runuser -u guest -- swarm --version")

    # The owner makes a node with an installation in another directory.
    node.run(f"mv /opt/swarm /root/venv; rm /usr/local/bin/swarm {UNIT}; systemctl daemon-reload")
    node.run("sed -i s,/opt/swarm,/root/venv, /root/venv/bin/swarm")
    node.run(f"/root/venv/bin/swarm up --detach --executor process --advertise {node.address}:4242")
    for command in (("setup",), ("cluster", "upgrade")):
        assert "/usr/local/bin/swarm" in (printed := lab.swarm(*command, "m1").stderr), printed
    node.run("ln -s /root/venv/bin/swarm /usr/local/bin")
    assert "another installation" in (printed := lab.swarm("cluster", "upgrade", "m1").stderr), printed
    node.run("swarm status && test ! -e /opt/swarm")


@pytest.mark.soak
def test_install_on_empty_server(lab: SshLab) -> None:
    node = lab.add("m1")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command = lab.build_client_command(*CLIENT, "install_packages", "stage=", "activate")
    with (
        subprocess.Popen(node.inside(PYTHON, "-c", HOLD_LOCK, "/var/lib/apt/lists/lock"), **pipes) as holder,
        subprocess.Popen(command if holder.stdout.readline() else [], stderr=subprocess.PIPE, **pipes) as client,
    ):
        assert any("which python3.13 (process" in line for line in client.stderr)
        holder.communicate("\n")
        assert client.wait() == 0, client.stderr.read()
    node.run("docker version && restic version && haproxy -v && nft -v && wg -v && /opt/swarm/bin/pip --version")
    assert node.attempt("systemctl is-active haproxy; systemctl is-enabled haproxy").stdout == "inactive\ndisabled\n"
    node.run(
        f"swarm up --detach --advertise {node.address}:4242 && systemctl is-active swarm && systemctl is-enabled swarm"
    )

    pids = get_pid(node), get_pid(node, "docker")
    assert "installing" not in act(lab, "install_packages", "stage=", "activate")["printed"]
    assert (get_pid(node), get_pid(node, "docker")) == pids

    # The engine is stopped, and dpkg was interrupted with one package unpacked and another half installed.
    node.run("systemctl disable --now docker; dpkg --unpack /srv/debian/restic_*.deb")
    node.run("sed -i '/^Package: nftables$/{n;s/.*/Status: install reinstreq half-installed/}' /var/lib/dpkg/status")
    act(lab, "install_packages")
    assert node.run("dpkg --audit; systemctl is-enabled docker; systemctl is-active docker") == "enabled\nactive"


@pytest.mark.soak
def test_install_keeps_docker_ce(lab: SshLab) -> None:
    node = lab.add("m1")
    node.run("sh", "-ec", BUILD_STUB, "containerd.io", ":")
    node.run("sh", "-ec", BUILD_STUB, "docker-ce", DOCKER_CE)
    node.run("dpkg -i /tmp/containerd.io.deb")
    assert "apt-get install docker-ce" in refuse(lab, "install_packages")

    node.run("dpkg -i /tmp/docker-ce.deb; systemctl enable --now docker; apt-get install -y haproxy")
    pids = get_pid(node, "docker"), get_pid(node, "haproxy")
    act(lab, "install_packages")
    assert (get_pid(node, "docker"), get_pid(node, "haproxy")) == pids and "0" not in pids
    node.run("restic version && dpkg -s docker-ce containerd.io && ! dpkg -s docker.io && systemctl is-enabled haproxy")

    node.run("rm -r /srv/wheels")
    assert "--package" in refuse(lab, "stage=")
