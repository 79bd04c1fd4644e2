"""Follows the README's example of an HTTPS site with a backed-up database, with the tutorial's application."""

from __future__ import annotations

import pytest

from tests.lab.host import ROOT
from tests.lab.journey.page import Commands, Step, keep_sections, parse_steps
from tests.lab.journey.reader import HOST, SERVERS, Reader, needs_reader, open_reader, read_shop_files
from tests.lab.servers import get_public_address

SECTIONS = ("Deploy an application with HTTPS", "Add a database with backups")


def read_sections() -> list[list[Step]]:
    return [parse_steps(keep_sections((ROOT / "README.md").read_text(), [title])) for title in SECTIONS]


def enter_application(reader: Reader) -> None:
    reader.type_in("mkdir ~/shop && cd ~/shop").check_returncode()
    for name, file in read_shop_files().items():
        if name not in ("compose.yaml", "s3.env"):
            reader.write_file(file)


def check_site(reader: Reader) -> None:
    for address in (*reader.records[HOST], *(get_public_address(reader.machines[name]) for name in SERVERS)):
        reader.wait_for_output(f"curl -sS --resolve {HOST}:443:{address} https://{HOST}", "Welcome")


def test_readme_can_be_executed_and_begins_with_setup() -> None:
    (setup, *_), _ = read_sections()
    assert isinstance(setup, Commands)
    assert [line.split()[:2] for line in setup.text.splitlines()] == [["pipx", "install"], ["swarm", "setup"]]


@pytest.mark.lab
@needs_reader
@pytest.mark.soak
def test_readme() -> None:
    (setup, *site), database = read_sections()
    with open_reader("readme") as reader:
        reader.set_balancer()
        reader.follow([setup])
        enter_application(reader)
        reader.follow(site)
        check_site(reader)

        reader.follow(database)
        order = f"swarm exec shop_web -- python migrate.py && curl -sS https://{HOST}/orders -d item=apples"
        reader.wait_for_output(order, '{"id":1}')
        reader.wait_for_output("swarm volume backups shop_pgdata", "offsite")
        check_site(reader)
        reader.check_daemon_logs()
