"""Follows the README's example of an HTTPS site with a backed-up database, with the tutorial's application."""

from __future__ import annotations

from functools import partial

from tests.lab.journey import tutorial
from tests.lab.journey.build import Artifacts
from tests.lab.journey.page import File, Step, keep_sections, parse_steps
from tests.lab.journey.reader import SERVERS, Reader, open_reader
from tests.lab.machines import ROOT
from tests.lab.servers import get_public_address

PAGE = ROOT / "README.md"
SECTIONS = ("Deploy an application with HTTPS", "Add a database with backups")


def add_dns_records(reader: Reader) -> None:
    reader.internet.set_records(tutorial.HOST, [get_public_address(reader.machines[name]) for name in SERVERS])


def enter_application(reader: Reader) -> None:
    reader.type_in("mkdir ~/shop && cd ~/shop").check_returncode()
    for step in tutorial.read_steps():
        if isinstance(step, File) and step.name not in ("compose.yaml", "s3.env"):
            reader.write_file(step)


def check_site(reader: Reader) -> None:
    for name in SERVERS:
        address = get_public_address(reader.machines[name])
        reader.wait_for_output(f"curl -sS --resolve {tutorial.HOST}:443:{address} https://{tutorial.HOST}", "Welcome")


ACTIONS = {
    "a DNS name that points to them": add_dns_records,
    "next to your application's": enter_application,
    "Every server now serves": check_site,
}
OUTCOMES = {
    f"swarm exec shop_web -- python migrate.py && curl -sS https://{tutorial.HOST}/orders -d item=apples": '{"id":1}',
    "swarm volume backups shop_pgdata": "offsite",
}
"""The commands that show whether the example has reached its goal, each with a text that its output must contain."""


def read_steps() -> list[Step]:
    return parse_steps(keep_sections(PAGE.read_text(), SECTIONS), ACTIONS)


def follow(artifacts: Artifacts) -> None:
    with open_reader(artifacts, "readme") as reader:
        reader.follow(read_steps(), {sentence: partial(action, reader) for sentence, action in ACTIONS.items()})
        for command, expected in OUTCOMES.items():
            reader.wait_for_output(command, expected)
        check_site(reader)
        reader.check_daemon_logs()
        reader.report("passed")
