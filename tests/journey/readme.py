"""Follows the README's example of an HTTPS site with a backed-up database, on one server with the tutorial's application."""

from __future__ import annotations

from functools import partial

from swarm.testing.daemons import wait_until
from tests.journey import tutorial
from tests.journey.build import Artifacts
from tests.journey.page import File, Step, extract_section, parse_steps
from tests.journey.reader import PATIENCE_S, Reader, get_public_address, open_lab
from tests.machines.lab import ROOT

PAGE = ROOT / "README.md"
SECTION = "Deploy an application with HTTPS"
SERVER = "server"


def add_dns_record(reader: Reader) -> None:
    reader.internet.set_records(tutorial.HOST, [get_public_address(reader.machines[SERVER])])


def copy_application(reader: Reader) -> None:
    for step in tutorial.read_steps():
        if isinstance(step, File) and step.name not in ("compose.yaml", "s3.env"):
            reader.machines[SERVER].run(f"cat >/root/{step.name}", stdin=step.text.encode())


ACTIONS = {
    "with a DNS name": add_dns_record,
    "next to your application's": copy_application,
}
OUTCOMES = {
    f"curl -sS https://{tutorial.HOST}": "Welcome to the shop",
    f"swarm exec shop_web -- python migrate.py && curl -sS https://{tutorial.HOST}/orders -d item=apples": '{"id":1}',
    "swarm volume backups shop_pgdata": "offsite",
}
"""The commands that show whether the example has reached its goal, each with a text that its output must contain."""


def is_printed(reader: Reader, command: str, expected: str) -> bool:
    result = reader.type_in(SERVER, command)
    return result.returncode == 0 and expected in result.stdout


def read_steps() -> list[Step]:
    return parse_steps(extract_section(PAGE.read_text(), SECTION), ACTIONS, only_machine=SERVER)


def follow(artifacts: Artifacts) -> None:
    with open_lab(artifacts, "readme", [SERVER]) as reader:
        reader.follow(read_steps(), {sentence: partial(action, reader) for sentence, action in ACTIONS.items()})
        for command, expected in OUTCOMES.items():
            wait_until(partial(is_printed, reader, command, expected), f"`{command}` prints {expected}", PATIENCE_S)
        reader.check_daemon_log(SERVER)
        reader.report("passed")
