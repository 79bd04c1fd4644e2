"""Compares template expansion with Go's."""

from __future__ import annotations

import base64
import json
import re
import subprocess
from collections.abc import Sequence
from enum import Enum
from pathlib import Path

from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateLimitError
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.functions import FUNCTIONS
from swarm.model.text.templates.parser import parse_template
from swarm.model.text.templates.values import decode_text, encode_text
from tests.templates.generator import TABLES, VALUES

ANSWERS_PATH = Path(__file__).parents[1] / "testdata" / "go_templates.jsonl"
"""Go's answers. Each line is `[template, output]`, and the output is null if Go fails."""

_FIELD_OF_FUNCTION = re.compile(rf"(?<![\w.$])({'|'.join([*FUNCTIONS, *TABLES])})\.\w")
"""Go reads `join.Name` as a field of the function's result, and fails only when it runs. swarm reports a missing space."""


class Outcome(Enum):
    SAME_OUTPUT = "same output"
    BOTH_FAIL = "both fail"
    REFUSED = "refused as unsupported or over the budget"
    TOLERATED = "a mistake that the basic language tolerates"
    DIFFERENT = "different"


def compare_with_answer(text: str, answer: str | None) -> tuple[Outcome, str]:
    """Expand a template, and return how the result relates to Go's `answer`, with our output or error message."""
    budget = ExpansionBudget()
    try:
        template = parse_template(text, TABLES, budget)
        output = decode_text(Evaluator(template, VALUES, TABLES, budget).render())
    except TemplateError as error:
        if answer is None:
            return Outcome.BOTH_FAIL, str(error)
        is_refused = isinstance(error, TemplateLimitError) or "not supported" in error.redact()
        is_refused |= "separated by spaces" in error.redact() and bool(_FIELD_OF_FUNCTION.search(text))
        return Outcome.REFUSED if is_refused else Outcome.DIFFERENT, str(error)
    if answer is None and template.dialect.mistake is not None:
        return Outcome.TOLERATED, output
    return Outcome.SAME_OUTPUT if output == answer else Outcome.DIFFERENT, output


def ask_go(templates: Sequence[str]) -> list[str | None]:
    """Return Go's output for each template, or None where it fails."""

    def encode(text: str) -> str:
        return base64.b64encode(encode_text(text)).decode()

    tables = {name: {key: encode(value) for key, value in table.items()} for name, table in TABLES.items()}
    request = "\n".join(map(json.dumps, [{"Values": VALUES, "Tables": tables}, *map(encode, templates)]))
    command = ["go", "run", str(Path(__file__).parent / "oracle" / "main.go")]
    lines = subprocess.run(command, input=request, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    return [None if answer is None else decode_text(base64.b64decode(answer)) for answer in map(json.loads, lines)]
