"""Follows the README's example of an HTTPS site with a backed-up database, and then the README of `examples/shop`.

The machines resemble a new Ubuntu, which differs from Debian 13 in its coreutils, sudo, Python and image store.
"""

from __future__ import annotations

import json
import re

import pytest

from tests.lab import chosen_engine
from tests.lab.host import ROOT
from tests.lab.images import Image, build_postgres, build_python, build_redis
from tests.lab.journey.guide import Guide
from tests.lab.journey.page import Commands, Step, keep_sections, parse_steps
from tests.lab.journey.reader import HOST, SERVERS, WORKSTATION, Reader, needs_reader, open_reader, read_shop_files
from tests.lab.servers import get_public_address
from tests.lab.systems import EXAMPLE, read_instructions
from tests.lab.trees import NEWEST_PYTHON, SUDO_PASSWORD, Tree

SECTIONS = ("Deploy an application with HTTPS", "Add a database with backups")
ORDER = f"""
token=$(curl -fsS -c ~/cookies https://{HOST} | sed -n 's/.*"csrfmiddlewaretoken" value="\\([^"]*\\)".*/\\1/p')
echo $item >~/$item.txt
curl -fsSL -b ~/cookies -c ~/cookies -e https://{HOST}/ -F csrfmiddlewaretoken=$token -F item=$item \\
    -F attachment=@$HOME/$item.txt https://{HOST}
"""
"""Orders `$item` from the example, and attaches a file that contains the item's name."""


def read_sections() -> list[list[Step]]:
    return [parse_steps(keep_sections((ROOT / "README.md").read_text(), [title])) for title in SECTIONS]


def build_images() -> list[Image]:
    requirements = {
        *read_shop_files()["requirements.txt"].text.splitlines()[1:],
        *(EXAMPLE / "requirements.txt").read_text().split(),
    }
    return [build_python(*sorted(requirements)), build_postgres(), build_redis()]


def check_machines(reader: Reader) -> None:
    """Check that the machines are what this test is about, now that set-up has installed its packages."""
    for name, machine in reader.machines.items():
        for program in ("cat", "dd", "env", "stat", "timeout"):
            assert "uutils" in machine.run(program, "--version"), (name, program)
        assert machine.run("sudo", "--version").startswith("sudo-rs"), name
        home = "~alice/.local/share/pipx/venvs/trio-swarm" if name == WORKSTATION else "/opt/swarm"
        assert machine.run(f"{home}/bin/python3 --version").startswith(f"Python {NEWEST_PYTHON}."), name
        engine = json.loads(machine.run("docker info --format json"))
        assert ["driver-type", "io.containerd.snapshotter.v1"] in engine["DriverStatus"], name
        if chosen_engine.DIRECTORY:
            assert f"version {engine['ServerVersion']}," in machine.run("/run/engine/dockerd --version"), name
        if chosen_engine.FIREWALL and name != WORKSTATION:
            assert engine["FirewallBackend"]["Driver"] == chosen_engine.FIREWALL, name


def enter_application(reader: Reader) -> None:
    reader.type_in("mkdir ~/shop && cd ~/shop").check_returncode()
    for name, file in read_shop_files().items():
        if name not in ("compose.yaml", "s3.env"):
            reader.write_file(file)


def check_site(reader: Reader, text: str = "Welcome") -> None:
    for address in (*reader.records[HOST], *(get_public_address(reader.machines[name]) for name in SERVERS)):
        reader.wait_for_output(f"curl -sS --resolve {HOST}:443:{address} https://{HOST}", text)


def follow_example(reader: Reader) -> None:
    """Replace the README's stack with the example, whose orders must survive moves, a release and a restore."""
    shell = Guide(reader)
    # The README's volume stays, so the example gets another name.
    steps = {purpose: text.replace(" shop", " bakery") for purpose, text in read_instructions().items()}
    shell.run("swarm stack rm shop --yes && cd ~/swarm/examples/shop")
    shell.run(steps["configure"] + steps["deploy"])
    check_site(reader, "We have taken 0 orders")
    assert "We have taken 1 order" in shell.run(f"item=apples; {ORDER}")

    for volume in ("bakery_uploads", "bakery_pgdata"):
        (home,) = list_holders(reader, volume)
        destination = min(set(SERVERS) - {home})
        shell.run(f"swarm volume move {volume} {destination}")
        assert list_holders(reader, volume) == [destination]
    check_site(reader, "We have taken 1 order")
    shell.run(steps["back up"])

    output = shell.run(f"sed -i s/taken/received/ shop/templates/shop/index.html; {steps['deploy']}")
    ((sent, total),) = re.findall(r"uploaded (\d+) of (\d+) layers", output)
    assert 0 < int(sent) < int(total)
    check_site(reader, "We have received 1 order")
    assert "We have received 2 orders" in shell.run(f"item=pears; {ORDER}")
    shell.expect(f"curl -fsS -b ~/cookies https://{HOST}", "Your order of pears is on its way")
    read_uploads = "swarm exec bakery_web -- sh -c 'cat uploads/*'"
    assert shell.run(read_uploads).split() == ["apples", "pears"]

    shell.run("swarm volume restore bakery_pgdata --yes && swarm volume restore bakery_uploads --yes")
    check_site(reader, "We have received 1 order")
    assert shell.run(read_uploads).split() == ["apples"]
    shell.expect("swarm doctor", "")


def list_holders(reader: Reader, volume: str) -> list[str]:
    """Return the servers on which a running container has mounted the volume."""
    return [name for name in SERVERS if reader.machines[name].run(f"docker ps --quiet --filter volume={volume}")]


def test_readme_can_be_executed_and_begins_with_setup() -> None:
    (setup, *_), _ = read_sections()
    assert isinstance(setup, Commands)
    assert [line.split()[:2] for line in setup.text.splitlines()] == [["pipx", "install"], ["swarm", "setup"]]


@pytest.mark.lab
@needs_reader
def test_readme_and_example() -> None:
    (setup, *site), database = read_sections()
    with open_reader("readme", Tree.SID, build_images()) as reader:
        reader.set_balancer()
        # Two servers are reached through sudo, which the README also allows. One of them asks for a password.
        reader.placeholders |= {"root@203.0.113.2": "admin@203.0.113.2", "root@203.0.113.3": "alice@203.0.113.3"}
        reader.answers = [SUDO_PASSWORD]
        reader.follow([setup])
        check_machines(reader)
        enter_application(reader)
        reader.follow(site)
        check_site(reader)

        reader.follow(database)
        order = f"swarm exec shop_web -- python migrate.py && curl -sS https://{HOST}/orders -d item=apples"
        reader.wait_for_output(order, '{"id":1}')
        reader.wait_for_output("swarm volume backups shop_pgdata", "offsite")
        check_site(reader)

        follow_example(reader)
        reader.check_daemon_logs()
