"""The tutorial can be executed, and the journey notices what it is meant to notice. These tests need no lab."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.lab.journey import guide, readme, tutorial
from tests.lab.journey.customer import Order, find_lost
from tests.lab.journey.page import Commands, File, PageError, Sentence, Step, find_mismatch, merge_yaml, parse_steps
from tests.lab.journey.terminal import converse


@pytest.mark.parametrize("read_steps", [tutorial.read_steps, readme.read_steps])
def test_page_can_be_executed_and_begins_with_setup(read_steps: Callable[[], list[Step]]) -> None:
    lines = [line for step in read_steps() if isinstance(step, Commands) for line in step.text.splitlines()]
    assert [line.split()[:2] for line in lines[:2]] == [["pipx", "install"], ["swarm", "setup"]]


def test_steps_are_in_the_order_of_the_page() -> None:
    page = "```ini\n# a.env\nA=1\n```\nPower\noff.\n```sh\nls\n```\n```text\nerror: no\n```\n"
    file, sentence, commands = parse_steps(page, ["Power off"])
    assert file == File(line=1, text="# a.env\nA=1\n", name="a.env")
    assert sentence == Sentence(line=5, text="Power off")
    assert isinstance(commands, Commands) and commands.must_fail


@pytest.mark.parametrize(
    "rest",
    [
        "```\nls\n```",
        "```console\n$ ls\n```",
        "```yaml\nservices: {}\n```",
        "```text\none\n```\n```text\ntwo\n```",
        "1. Run:\n   ```sh\n   ls\n   ```",
        "~~~sh\nls\n~~~",
        "Run:\n\n    ls",
    ],
)
def test_block_that_would_not_be_executed_is_refused(rest: str) -> None:
    with pytest.raises(PageError):
        parse_steps(f"```sh\nls\n```\n\n{rest}\n", [])


@pytest.mark.parametrize("page", ["Switch off.", "Power off. Power off."])
def test_sentence_must_occur_exactly_once(page: str) -> None:
    with pytest.raises(PageError):
        parse_steps(page, ["Power off"])


@pytest.mark.parametrize(
    ("output", "matches"),
    [
        ("m1 ready 5 s ago\nm2 ready", True),
        ("NAME\nm1   ready   2 minutes ago\nm2   ready (leader)\nm3   down", True),
        ("m2 ready\nm1 ready 5 s ago", True),
        ("m1 not ready 5 s ago\nm2 ready", False),
        ("m1 ready 5 s ago", False),
        ("m1 ready 5 s ago\nm2 ready\nwarning: no space", False),
    ],
)
def test_output_must_have_the_lines_of_the_sample(output: str, matches: bool) -> None:
    assert (find_mismatch("m1  ready  3 s ago\nm2  ready...\n", output) is None) == matches


def test_order_may_be_missing_only_within_a_loss_window() -> None:
    kept, before, during, after = (Order(f"item-{at}", at, at + 0.5, "") for at in (1, 2, 4, 6))
    assert find_lost([kept, before, during, after], {kept.item}, [(3, 5)]) == [before, after]


@pytest.mark.parametrize("name", guide.GUIDES)
def test_guide_can_be_executed_and_has_a_story(name: str) -> None:
    assert {Commands, Sentence} <= {type(step) for step in guide.read_steps(name)}


def test_shop_of_the_guides_is_deployed_by_the_tutorial() -> None:
    assert any("swarm stack deploy shop" in step.text for step in guide.read_shop_steps())


@pytest.mark.parametrize(
    ("first_line", "servers"), [("# On m1", ["m1"]), ("# On m2 and w1, as root", ["m2", "w1"]), ("ssh m1", [])]
)
def test_first_line_names_the_servers(first_line: str, servers: list[str]) -> None:
    assert Commands(line=1, text=f"{first_line}\nping m3\n").servers == servers


def test_addition_merges_mappings_and_replaces_lists() -> None:
    (file,) = parse_steps("```yaml\n# compose.yaml (add)\nweb: {ports: [2]}\n```\n", [])
    assert (file.name, file.is_addition) == ("compose.yaml", True)
    assert merge_yaml("web: {image: a, ports: [1]}", file.text) == "web:\n  image: a\n  ports:\n  - 2\n"


@pytest.mark.parametrize(("script", "code"), [("printf 'Go on? '; read code; exit $code", 7), ("echo done", -1)])
def test_answer_must_be_asked_for(script: str, code: int) -> None:
    assert converse(["sh", "-c", script], ["7"], lambda output: False, 60).returncode == code
