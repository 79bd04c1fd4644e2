"""Runs the scenarios of the SSH lab, or a lab for trying things by hand. Needs root, debootstrap, nft and ssh.

    python -m tests.lab.ssh check [SCENARIO...]       # runs tests/lab/ssh/scenario_SCENARIO.py, by default all: `make ssh`
    python -m tests.lab.ssh up LAB m1 m2=prepared     # boots machines: empty (the default), prepared or workstation
    python -m tests.lab.ssh client LAB swarm setup m1 # runs a program as the client, with this checkout's swarm
    python -m tests.lab.ssh run LAB m1 docker ps      # runs a command on a machine as root, without SSH
    python -m tests.lab.ssh ACTION LAB m1             # power-off, power-on, keep-off or import-image
    python -m tests.lab.ssh down LAB

SWARM_LAB names the directory for the trees, the labs and their logs. The machines see a lab's `shared` as /mnt/shared.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.lab.servers import SshLab, Tree


def run_scenarios(names: Sequence[str]) -> None:
    names = names or sorted(path.stem.removeprefix("scenario_") for path in Path(__file__).parent.glob("scenario_*.py"))
    failed = []
    for name in names:
        began_at = time.monotonic()
        code = subprocess.run([sys.executable, "-m", f"tests.lab.ssh.scenario_{name}"]).returncode
        print(f"{name}: {'FAILED' if code else 'passed'} in {time.monotonic() - began_at:.0f} s", flush=True)
        if code:
            failed.append(name)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


def add_machines(lab: SshLab, machines: Sequence[str]) -> None:
    if not lab.home.exists():
        lab.create()
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.Popen([sys.executable, "-m", "tests.lab.ssh", "watch", lab.name], start_new_session=True, **streams)
    for machine in machines:
        name, _, tree = machine.partition("=")
        lab.add(name, Tree(tree or Tree.EMPTY))
    print(f"the client's home is {lab.home}")


def watch_reboots(lab: SshLab) -> None:
    """Complete the reboots of a lab that `up` has created, until the lab is removed."""
    key = lab.home / ".ssh/id_ed25519.pub"
    first_key = key.read_text()
    while key.exists() and key.read_text() == first_key:
        lab.complete_reboots()
        time.sleep(0.3)


def replace_process(command: list[str]) -> None:
    os.execvp(command[0], command)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["check", *names]:
            run_scenarios(names)
        case ["up", name, *machines]:
            add_machines(SshLab(name), machines)
        case ["client", name, *command] if command:
            replace_process(SshLab(name).build_client_command(*command))
        case ["run", name, machine, *command] if command:
            replace_process(SshLab(name)[machine].inside(*command))
        case ["power-off" | "power-on" | "keep-off" | "import-image" as action, name, machine]:
            getattr(SshLab(name), action.replace("-", "_"))(machine)
        case ["watch", name]:
            watch_reboots(SshLab(name))
        case ["down", name]:
            SshLab(name).remove()
        case _:
            sys.exit(__doc__)
