"""Executes the guides of the manual as they are written. Each has a story in `guides`."""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.lab import chosen_engine
from tests.lab.journey.guide import GUIDES, SHOP_LABS, Guide
from tests.lab.journey.guides import high_availability
from tests.lab.journey.page import Anchor, Commands, Step, keep_sections, parse_blocks, read_page
from tests.lab.journey.reader import Reader, needs_reader, open_reader

SHOP_SECTIONS = ("1. Create the cluster", "2. Set up backups and alerts", "3. Write the application", "4. Deploy")
"""The part of the tutorial on which the guides' examples build."""
LONG_GUIDES = ("cluster", "recovery", "services")
"""These install the program on many servers, or deploy many times, and take longer than the others together."""


def load_story(name: str) -> type[Guide]:
    return importlib.import_module(f"tests.lab.journey.guides.{name.replace('-', '_')}").Story


def probe_swarm_mode() -> str:
    return "with nftables, the engine has no swarm mode" if chosen_engine.FIREWALL == "nftables" else ""


def mark_guides() -> Iterator[object]:
    """Yield the guides as parameters. A lab runs alone if it has the at-most-one database of the guide to volumes."""
    for names in SHOP_LABS:
        marks = [pytest.mark.alone] if "volumes" in names else []
        for name in names:
            needs = [pytest.mark.needs(probe=probe_swarm_mode)] if name == "docker-swarm" else []
            soak = [pytest.mark.soak] if name in LONG_GUIDES else []
            yield pytest.param(name, marks=[*marks, *needs, *soak])


def read_shop_steps() -> list[Step]:
    return parse_blocks(keep_sections(read_page("tutorial"), SHOP_SECTIONS))


def deploy_shop(reader: Reader) -> None:
    reader.set_records()
    for step in read_shop_steps():
        reader.follow([step])
        if password := re.search(r"^Store this password.*\n(\S+)$", reader.last_output, re.MULTILINE):
            reader.placeholders["YOUR-BACKUP-PASSWORD"] = password[1]


class SharedShop:
    """Passes a lab from a guide that has succeeded to a later one of its group. Any other guide gets a new lab."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._successors: tuple[str, ...] = ()

    @contextmanager
    def lend(self, name: str) -> Iterator[Reader]:
        is_reusable, self._successors = name in self._successors, ()
        if not is_reusable:
            self._stack.close()
            self._reader = self._stack.enter_context(open_reader(name))
            deploy_shop(self._reader)
        print(f"the transcript is in {self._reader.lab.hardware.logs}")
        yield self._reader
        (group,) = (names for names in SHOP_LABS if name in names)
        self._successors = group[group.index(name) + 1 :]


@pytest.fixture(scope="module")
def shop() -> Iterator[SharedShop]:
    with ExitStack() as stack:
        yield SharedShop(stack)


@pytest.mark.parametrize("name", GUIDES)
def test_guide_can_be_executed_and_has_a_story(name: str) -> None:
    assert {Commands, Anchor} <= {type(step) for step in load_story(name).read_steps(name)}


def test_shop_of_the_guides_is_deployed_by_the_tutorial() -> None:
    assert any("swarm stack deploy shop" in step.text for step in read_shop_steps())


@pytest.mark.lab
@pytest.mark.soak
@needs_reader
def test_install_guide() -> None:
    with open_reader("install") as reader:
        load_story("install")(reader).follow("install")


@pytest.mark.lab
@pytest.mark.soak
@needs_reader
def test_high_availability_guide() -> None:
    with open_reader("high-availability", images=high_availability.build_images()) as reader:
        deploy_shop(reader)
        high_availability.Story(reader).follow("high-availability")


@pytest.mark.lab
@needs_reader
@pytest.mark.parametrize("name", list(mark_guides()))
def test_guide(shop: SharedShop, name: str) -> None:
    with shop.lend(name) as reader:
        story = load_story(name)(reader)
        story.run("cd ~/shop")
        story.follow(name)
