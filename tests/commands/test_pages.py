"""Tests that the commands shown in the user manual are valid."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
import typer.main

from swarm.cli import app
from swarm.model.released_phrases import ReleasedPhrase
from swarm.plan.doctor.facts import Check

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")), *sorted((ROOT / "docs/reference").glob("*.md"))]


def list_shell_blocks(page: Path) -> list[str]:
    """Return the page's shell examples, with continuation lines joined."""
    return [re.sub(r"\\\n\s*", "", block) for block in re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL)]


def iter_swarm_commands(page: Path) -> Iterator[list[str]]:
    """Yield the arguments of each `swarm` invocation in the page's examples, up to the next shell operator."""
    for block in list_shell_blocks(page):
        for line in re.sub(r"<<'(\w+)'\n.*?^\1$", "", block, flags=re.DOTALL | re.MULTILINE).splitlines():
            lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
            lexer.whitespace_split = True
            words = list(lexer)
            for number, word in enumerate(words):
                if word == "swarm" and (
                    number == 0 or "=" in words[number - 1] or set(words[number - 1]) <= set("&|;($")
                ):
                    rest = words[number + 1 :]
                    end = next((at for at, each in enumerate(rest) if set(each) <= set("&|;()<>")), len(rest))
                    yield rest[:end]


def parse(words: list[str]) -> None:
    """Parse `words` as a `swarm` command line. Raise click's error if a command or flag does not exist."""
    command = typer.main.get_command(app)
    context = click.Context(command, info_name="swarm")
    while isinstance(command, click.Group):
        if words[0].startswith("--"):
            command.make_parser(context).parse_args(list(words))
            return
        name, found, words = command.resolve_command(context, words)
        assert found is not None
        command, context = found, click.Context(found, context, info_name=name)
    command.make_parser(context).parse_args(list(words))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_command_and_flag_of_an_example_exists(page: Path) -> None:
    for words in iter_swarm_commands(page):
        try:
            parse(words)
        except click.UsageError as error:
            pytest.fail(f"swarm {shlex.join(words)}: {error.format_message()}")


def test_the_examples_are_found() -> None:
    found = [words[:2] for page in PAGES for words in iter_swarm_commands(page)]
    assert ["svc", "create"] in found and ["token", "worker"] in found
    with pytest.raises(click.UsageError):
        parse(["svc", "create", "--nmae", "web"])


def test_troubleshooting_messages_exist_in_the_source() -> None:
    source = "\n".join(path.read_text() for path in (ROOT / "swarm").rglob("*.py"))
    source = re.sub(r'"\s*\n\s*f?"', "", source)  # join strings that span several lines
    source = re.sub(r"{ReleasedPhrase\.(\w+)}", lambda match: ReleasedPhrase[match[1]], source)
    symptoms = re.findall(r"^\| (.*?) \| ", (ROOT / "docs/troubleshooting.md").read_text(), re.MULTILINE)
    quotes = [quote for cell in symptoms for quote in re.findall(r"`([^`]+)`", cell)]
    messages = [quote for quote in quotes if " " in quote and not quote.startswith(("swarm ", "svc "))]
    assert len(messages) > 5
    for message in messages:
        for part in re.split(r"\.\.\.|\(|\)|\b(?:m1|N|docker)\b", message):  # the parts that vary
            assert part.strip(" :") in source, message


def test_every_doctor_check_is_documented() -> None:
    page = (ROOT / "docs/reference/conditions.md").read_text()
    assert [check for check in Check if f"`{check}`" not in page] == []
