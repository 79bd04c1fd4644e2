"""Compares template expansion with Go's. Running this module needs Go 1.23 or later; the tests do not.

python -m tests.templates.compare --count 100000 --seed 1    # print each difference, then a summary
python -m tests.templates.compare --record                   # rewrite the answers that the tests use
"""

from __future__ import annotations

import argparse
import base64
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from enum import Enum
from pathlib import Path

from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateLimitError
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.parser import parse_template
from swarm.model.text.templates.values import decode_text, encode_text
from tests.templates.examples import EXAMPLES
from tests.templates.generator import TABLES, VALUES, generate_templates

ANSWERS_PATH = Path(__file__).parents[1] / "testdata" / "go_templates.jsonl"
"""Go's answers. Each line is `[template, output]`, and the output is null if Go fails."""
RECORDED_COUNT = 1500
RECORDED_LENGTH_MAX = 160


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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    generated = list(dict.fromkeys(generate_templates(options.seed, options.count)))
    if options.record:
        generated = [text for text in generated if len(text) <= RECORDED_LENGTH_MAX][:RECORDED_COUNT]
    templates = [*EXAMPLES, *generated]
    pairs = list(zip(templates, ask_go(templates), strict=True))
    if options.record:
        ANSWERS_PATH.write_text("".join(f"{json.dumps(pair)}\n" for pair in pairs))
    outcomes: Counter[Outcome] = Counter()
    for text, answer in pairs:
        outcome, result = compare_with_answer(text, answer)
        outcomes[outcome] += 1
        if outcome is Outcome.DIFFERENT:
            print(f"{text!r}\n    Go:    {answer!r}\n    swarm: {result!r}")
    print(f"{len(pairs)} templates:", ", ".join(f"{outcome.value}: {outcomes[outcome]}" for outcome in Outcome))
    return 1 if outcomes[Outcome.DIFFERENT] else 0


if __name__ == "__main__":
    sys.exit(main())
