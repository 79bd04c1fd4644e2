"""The journey notices what it is meant to notice. These tests need no lab."""

from __future__ import annotations

import pytest

from tests.lab.journey.page import (
    Anchor,
    Commands,
    File,
    PageError,
    check_anchors,
    find_mismatch,
    merge_yaml,
    parse_blocks,
    parse_steps,
)
from tests.lab.journey.terminal import converse
from tests.lab.ledger import Order, find_lost


def test_steps_are_in_the_order_of_the_page() -> None:
    page = "```ini\n# a.env\nA=1\n```\n<!-- test: power_off, check -->\nPower off.\n```sh\nls\n```\n```text\nerror: no\n```\n"
    file, *anchors, commands = parse_steps(page)
    assert file == File(line=1, text="# a.env\nA=1\n", name="a.env")
    assert anchors == [Anchor(line=5, text="power_off"), Anchor(line=5, text="check")]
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
        "<!-- test: check -->\n    ls",
    ],
)
def test_block_that_would_not_be_executed_is_refused(rest: str) -> None:
    with pytest.raises(PageError):
        parse_steps(f"```sh\nls\n```\n\n{rest}\n")


@pytest.mark.parametrize(
    "names", ["check, check", "stop, check", "stop, stop, check, check", "stop, check, check, other"]
)
def test_anchors_must_match_the_story(names: str) -> None:
    expected = {"stop": 1, "check": 2}
    check_anchors(parse_steps("<!-- test: check, stop, check -->\n"), expected)
    with pytest.raises(PageError):
        check_anchors(parse_steps(f"<!-- test: {names} -->\n"), expected)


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


def test_blocks_leave_out_an_anchor_with_its_sample() -> None:
    page = "```sh\nls\n```\n<!-- test: read_chat -->\n```text\nFIRING\n```\n"
    assert parse_blocks(page) == [Commands(line=1, text="ls\n")]


def test_order_may_be_missing_only_within_a_loss_window() -> None:
    kept, before, during, after = (Order(f"item-{at}", at, at + 0.5, "") for at in (1, 2, 4, 6))
    assert find_lost([kept, before, during, after], {kept.item}, [(3, 5)]) == [before, after]


@pytest.mark.parametrize(
    ("first_line", "servers"), [("# On m1", ["m1"]), ("# On m2 and w1, as root", ["m2", "w1"]), ("ssh m1", [])]
)
def test_first_line_names_the_servers(first_line: str, servers: list[str]) -> None:
    assert Commands(line=1, text=f"{first_line}\nping m3\n").servers == servers


def test_addition_merges_mappings_and_replaces_lists() -> None:
    (file,) = parse_steps("```yaml\n# compose.yaml (add)\nweb: {ports: [2]}\n```\n")
    assert (file.name, file.is_addition) == ("compose.yaml", True)
    assert merge_yaml("web: {image: a, ports: [1]}", file.text) == "web:\n  image: a\n  ports:\n  - 2\n"


@pytest.mark.parametrize(("script", "code"), [("printf 'Go on? '; read code; exit $code", 7), ("echo done", -1)])
def test_answer_must_be_asked_for(script: str, code: int) -> None:
    assert converse(["sh", "-c", script], ["7"], lambda output: False, 60).returncode == code
