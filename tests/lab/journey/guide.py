"""Follows the guides of the manual. Each has a story in `guides`, which acts by hand and checks what the prose claims."""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from tests.lab.journey import tutorial
from tests.lab.journey.build import Artifacts
from tests.lab.journey.page import Step, keep_sections, parse_steps
from tests.lab.journey.reader import SERVERS, JourneyError, Reader, open_reader
from tests.lab.machines import ROOT
from tests.lab.servers import Tree, get_public_address

LABS = {
    "installation": ("install",),
    "applications": ("monitoring", "services", "networking", "troubleshooting"),
    "migrations": ("deploying", "docker-swarm"),
    "operations": ("access", "cluster"),
    "data": ("volumes", "backups", "recovery"),
}
"""The guides that share a lab, in the order in which they run there. Each of them also runs alone."""
GUIDES = tuple(name for names in LABS.values() for name in names)
SHOP_SECTIONS = ("1. Create the cluster", "2. Set up backups and alerts", "3. Write the application", "4. Deploy")
"""The part of the tutorial on which the guides' examples build."""

Action = Callable[..., str | None]


def at(*sentences: str) -> Callable[[Action], Action]:
    """Run the decorated method at each of these sentences of the page."""

    def mark(action: Action) -> Action:
        action.sentences = (*getattr(action, "sentences", ()), *sentences)
        return action

    return mark


class Guide:
    has_shop = True
    """Whether the guide begins with the tutorial's shop, and not with empty servers."""

    def __init__(self, reader: Reader) -> None:
        self.reader = reader

    @classmethod
    def list_actions(cls) -> dict[str, Action]:
        return {sentence: action for action in vars(cls).values() for sentence in getattr(action, "sentences", ())}

    def follow(self, steps: Sequence[Step]) -> None:
        self.reader.follow(steps, {sentence: partial(action, self) for sentence, action in self.list_actions().items()})

    def run(self, commands: str) -> str:
        """Run commands on the workstation, and return their output. They must succeed."""
        done = self.reader.type_in(commands)
        if done.returncode:
            raise JourneyError(f"{commands}: exit code {done.returncode}\n{done.stdout}")
        return done.stdout.strip()

    def expect(self, commands: str, text: str) -> None:
        self.reader.wait_for_output(commands, text)


def load_story(name: str) -> type[Guide]:
    return importlib.import_module(f"tests.lab.journey.guides.{name.replace('-', '_')}").Story


def read_steps(name: str) -> list[Step]:
    return parse_steps((ROOT / "docs" / f"{name}.md").read_text(), load_story(name).list_actions())


def read_shop_steps() -> list[Step]:
    return parse_steps(keep_sections(tutorial.PAGE.read_text(), SHOP_SECTIONS), ())


@contextmanager
def open_shop(artifacts: Artifacts, title: str) -> Iterator[Reader]:
    """Boot a lab, and deploy the tutorial's shop in it."""
    with open_reader(artifacts, title, Tree.PREPARED) as reader:
        reader.internet.set_records(tutorial.HOST, [get_public_address(reader.machines[name]) for name in SERVERS])
        for step in read_shop_steps():
            reader.follow([step], {})
            if password := re.search(r"^Store this password.*\n(\S+)$", reader.last_output, re.MULTILINE):
                reader.placeholders["YOUR-BACKUP-PASSWORD"] = password[1]
        yield reader


def follow(title: str, artifacts: Artifacts) -> None:
    """Follow one guide, or those of one of the `LABS`, on fresh machines."""
    names = LABS.get(title, (title,))
    with (open_shop if load_story(names[0]).has_shop else open_reader)(artifacts, title) as reader:
        for name in names:
            story = load_story(name)(reader)
            reader.report(f"{name}.md")
            story.run("cd ~/shop" if story.has_shop else "cd ~/swarm")
            story.follow(read_steps(name))
            reader.check_no_daemon_raised()
            reader.report(f"{name}.md passed")
