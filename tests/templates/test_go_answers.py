"""Tests template expansion against Go's recorded answers, and against Go itself. `--rewrite` records the answers."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections import Counter
from contextlib import suppress

import pytest

from swarm.model.text.templates import ExpansionBudget, TemplateError, expand_template
from swarm.model.text.templates.basic import BasicEvaluator
from swarm.model.text.templates.checker import Checker
from swarm.model.text.templates.parser import parse_template
from swarm.model.text.templates.values import decode_text
from tests.templates.compare import ANSWERS_PATH, Outcome, ask_go, compare_with_answer
from tests.templates.examples import EXAMPLES
from tests.templates.generator import TABLES, VALUES, generate_templates

ANSWERS: dict[str, str | None] = dict(map(json.loads, ANSWERS_PATH.read_text().splitlines()))
RECORDED_COUNT = 1500
RECORDED_LENGTH_MAX = 160


def probe_go() -> str:
    output = subprocess.getoutput("go version") if shutil.which("go") else ""
    version = re.search(r"go1\.(\d+)", output)
    return "" if version and int(version[1]) >= 23 else "Go 1.23 or later is not installed"


@pytest.mark.stories
@pytest.mark.soak
@pytest.mark.needs(probe=probe_go)
def test_random_templates_expand_as_in_go(seeds) -> None:
    for seed in seeds(budget_s=10):
        templates = [*EXAMPLES, *generate_templates(seed, 2000)]
        for text, answer in zip(templates, ask_go(templates), strict=True):
            outcome, result = compare_with_answer(text, answer)
            assert outcome is not Outcome.DIFFERENT, f"{text!r}: Go gives {answer!r}, and swarm {result!r}"


@pytest.mark.soak
@pytest.mark.needs(probe=probe_go)
def test_recorded_answers_are_those_of_go(golden) -> None:
    short = [text for text in dict.fromkeys(generate_templates(0, 20_000)) if len(text) <= RECORDED_LENGTH_MAX]
    templates = [*EXAMPLES, *short[:RECORDED_COUNT]]
    pairs = zip(templates, ask_go(templates), strict=True)
    golden(ANSWERS_PATH.name, "".join(f"{json.dumps(pair)}\n" for pair in pairs))


def test_generated_templates_expand_as_in_go_or_are_refused_by_name() -> None:
    outcomes = {text: compare_with_answer(text, answer)[0] for text, answer in ANSWERS.items()}
    assert [text for text, outcome in outcomes.items() if outcome is Outcome.DIFFERENT] == []
    counts = Counter(outcomes.values())
    assert counts[Outcome.SAME_OUTPUT] > 1000 and counts[Outcome.REFUSED] + counts[Outcome.TOLERATED] < 60, counts


def test_examples_agree_with_go_exactly() -> None:
    for text in EXAMPLES:
        assert compare_with_answer(text, ANSWERS[text])[0] in (Outcome.SAME_OUTPUT, Outcome.BOTH_FAIL), text


def test_a_missing_space_is_a_known_difference_only_after_a_function() -> None:
    assert compare_with_answer("{{if 0}}{{join.Service.Name}}{{end}}", "")[0] is Outcome.REFUSED
    assert compare_with_answer('{{if 0}}{{print "a".Service.Name}}{{end}}', "")[0] is Outcome.DIFFERENT


def test_no_template_can_change_the_text_before_its_first_placeholder() -> None:
    """The check that a deployer owns a volume relies on this."""
    for text in ANSWERS:
        with suppress(TemplateError):
            assert expand_template(f"shop_{text}", VALUES, TABLES).startswith("shop_"), text


def test_basic_language_agrees_with_go_wherever_it_succeeds() -> None:
    outputs = {}
    for text in (text for text, answer in ANSWERS.items() if answer is not None):
        with suppress(TemplateError):
            template = parse_template(text, TABLES, ExpansionBudget(), requires_basic=True)
            outputs[text] = decode_text(BasicEvaluator(template, VALUES, TABLES, ExpansionBudget()).render())
    assert len(outputs) > 100 and outputs == {text: ANSWERS[text] for text in outputs}


def test_checker_accepts_what_go_expands_unless_a_skipped_part_is_wrong() -> None:
    for text, answer in ANSWERS.items():
        has_skipped_parts = any(word in text for word in ("if", "with", "range", "and", "or", "eq"))
        if not has_skipped_parts and compare_with_answer(text, answer)[0] is Outcome.SAME_OUTPUT:
            Checker(parse_template(text, TABLES, ExpansionBudget()), VALUES, TABLES, ExpansionBudget()).render()
