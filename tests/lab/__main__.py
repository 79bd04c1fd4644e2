"""Runs a lab for trying things by hand. It needs root, debootstrap, nft and ssh, and has no route out.

    python -m tests.lab up LAB m1 m2=prepared        # adds SSH servers: empty (the default), prepared, sid or workstation
    python -m tests.lab up LAB --cluster m1 m2 m3 w1 # forms a cluster of this checkout; names with a leading w are workers
    python -m tests.lab client LAB swarm setup m1    # runs a program in the lab's network, with this checkout's swarm
    python -m tests.lab run LAB m1 docker ps         # runs a command on a machine as root
    python -m tests.lab load LAB m1 postgres         # loads an image: busybox, nginx, postgres, python or redis
    python -m tests.lab power-off LAB m1             # cuts a machine's power
    python -m tests.lab power-on LAB m1
    python -m tests.lab keep-off LAB m1              # keeps an SSH server from returning from its next reboot
    python -m tests.lab cut LAB m1                   # drops all of a machine's packets
    python -m tests.lab mend LAB m1
    python -m tests.lab down LAB

The client has the keys of SSH servers, whose users are listed in tests/lab/servers.py. In a formed cluster, it uses the
first manager that is on. Those machines have the image busybox:lab, and no sshd or systemd: after `power-on`, run
`swarm up --detach` there.

Machine N has the address 10.0.0.N, and sees the directory `shared` of its lab as /mnt/shared. SWARM_LAB moves the labs,
their logs and the cache from /var/cache/swarm-lab.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from tests.lab import images
from tests.lab.cluster import Cluster
from tests.lab.machines import Lab, Node
from tests.lab.servers import SshLab, build_client_environment
from tests.lab.trees import Tree, build_tree


def check_names(*names: str) -> None:
    """Exit unless the names are distinct, and safe as names of directories and namespaces."""
    for name in names:
        if not re.fullmatch(r"\w[\w-]*", name):
            sys.exit(f"invalid name {name!r}: use letters, digits and hyphens")
        if names.count(name) > 1:
            sys.exit(f"there is already a machine {name}")


def find_machine(lab: SshLab, name: str, *, must_run: bool = False) -> Node:
    node = lab.machines.get(name) or sys.exit(f"lab {lab.name} has no machine {name}")
    if must_run and not node.is_running:
        sys.exit(f"{name} is off")
    return node


def create_lab(lab: Lab) -> None:
    if lab.folder.exists():
        sys.exit(f"lab {lab.name} exists: remove it with `down`, or choose another name")
    lab.create()
    print(f"the lab is in {lab.folder}")


def list_managers(lab: Lab) -> list[Node]:
    return [node for node in lab.nodes if not node.name.startswith("w")]


def form_cluster(lab: Lab, names: Sequence[str]) -> None:
    check_names(*names)
    if all(name.startswith("w") for name in names):
        sys.exit("a cluster needs a manager, such as m1")
    tree, image = build_tree(Tree.NODE), images.build_busybox()
    create_lab(lab)
    for node in [lab.add_machine(name, tree) for name in names]:
        node.load_images(image)
    managers = list_managers(lab)
    Cluster(lab, managers, [node for node in lab.nodes if node not in managers]).form()


def add_servers(lab: SshLab, machines: Sequence[str]) -> None:
    wanted = [(name, tree or Tree.EMPTY) for name, _, tree in (machine.partition("=") for machine in machines)]
    check_names(*lab.machines, *(name for name, _ in wanted))
    if unknown := {tree for _, tree in wanted} - {Tree.EMPTY, Tree.PREPARED, Tree.SID, Tree.WORKSTATION}:
        sys.exit(f"unknown kind of server {min(unknown)}: use empty, prepared, sid or workstation")
    if not lab.home.exists():
        create_lab(lab.hardware)
        lab.create_client()
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.Popen([sys.executable, "-m", "tests.lab", "watch", lab.name], start_new_session=True, **streams)
    for name, tree in wanted:
        if tree == Tree.WORKSTATION:
            lab.add_workstation(name)
        else:
            lab.add(name, Tree(tree))


def watch_reboots(lab: SshLab) -> None:
    """Complete the reboots of a lab that `up` has created, until the lab is removed."""
    key = lab.home / ".ssh/id_ed25519.pub"
    with suppress(FileNotFoundError):
        first_key = key.read_text()
        while key.read_text() == first_key:
            lab.complete_reboots()
            time.sleep(0.3)


def build_client_command(lab: SshLab, command: Sequence[str]) -> list[str]:
    if lab.home.exists():
        return lab.build_client_command(*command)
    manager = next((node for node in list_managers(lab.hardware) if node.is_running), None)
    if manager is None:
        sys.exit(f"lab {lab.name} has no manager that is on")
    sockets = (f"{name}={manager.environment[name]}" for name in ("SWARM_SOCKET", "DOCKER_HOST"))
    return [*lab.network.inside, *build_client_environment(lab.folder), *sockets, *command]


def power_on(lab: SshLab, node: Node) -> None:
    if node.is_running:
        sys.exit(f"{node.name} is already on")
    if lab.home.exists():
        lab.power_on(node.name)
    else:
        lab.hardware.power_on(node)
        node.wait_for_engine()


def replace_process(command: list[str]) -> None:
    os.execvp(command[0], command)


def main(action: str, name: str, *arguments: str) -> None:
    check_names(name)
    lab = SshLab(name)
    match action, *arguments:
        case ["up", "--cluster", *machines]:
            form_cluster(lab.hardware, machines)
        case ["up", *machines]:
            add_servers(lab, machines)
        case ["client", *command] if command:
            replace_process(build_client_command(lab, command))
        case ["run", machine, *command] if command:
            replace_process(find_machine(lab, machine, must_run=True).inside(*command))
        case ["load", machine, "busybox" | "nginx" | "postgres" | "python" | "redis" as image]:
            find_machine(lab, machine, must_run=True).load_images(getattr(images, f"build_{image}")())
        case ["power-off", machine]:
            lab.hardware.power_off(find_machine(lab, machine))
        case ["power-on", machine]:
            power_on(lab, find_machine(lab, machine))
        case ["keep-off", machine]:
            lab.keep_off(find_machine(lab, machine).name)
        case ["cut" | "mend", machine]:
            getattr(lab.hardware.network, action)(find_machine(lab, machine, must_run=True).number)
        case ["watch"]:
            watch_reboots(lab)
        case ["down"]:
            lab.hardware.remove()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
