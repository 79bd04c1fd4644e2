"""Expands templates as Go's `text/template` does with SwarmKit's options, context and functions.

A template passes through `lexer` and `parser`, which build the tree in `syntax`. `evaluator` runs the tree on the
types in `values`, using `functions` and `formatting`. `checker` finds mistakes before the real values are known, and
`basic` describes the subset of the language that nodes before protocol version 12 understand.

Three rules hold throughout:

- A template gives the same result as in Go, or raises an error. See `basic` for the mistakes that are tolerated.
- A short template can ask for unbounded work, so every stage draws on an `ExpansionBudget`.
- An error message may quote the template, but never a computed value, which could come from a secret.
"""

from __future__ import annotations

from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import TemplateError, TemplateLimitError
from swarm.model.text.templates.evaluator import expand_template
from swarm.model.text.templates.functions import ENV_FUNCTION_NAME, LookupTables, describe_known_names
from swarm.model.text.templates.values import TemplateValue

__all__ = [
    "ENV_FUNCTION_NAME",
    "ExpansionBudget",
    "LookupTables",
    "TemplateError",
    "TemplateLimitError",
    "TemplateValue",
    "describe_known_names",
    "expand_template",
]
