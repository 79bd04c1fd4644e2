"""Evaluates the basic language: the templates that nodes before protocol version 12 can expand.

The basic language has fields, strings, `if`, pipes, parentheses, comments, and the functions `index`, `join`, `and`,
`or`, `not` and the comparisons. Unlike Go, it evaluates every branch and operand, treats `index` of a missing key as an
error, compares only strings, and cannot print a map. Where it succeeds, it gives the same result as Go.

It tolerates a few mistakes that Go rejects, such as spaces around a comment or an unknown escape sequence. Stored
templates may have them, so they remain valid in any template that uses only basic syntax. See `syntax.Dialect`.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.text.templates.errors import Problem
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.functions import COMPARISON_NAMES, Function
from swarm.model.text.templates.syntax import Conditional
from swarm.model.text.templates.values import Composite, Value, decode_text


class BasicEvaluator(Evaluator):
    """An evaluator that fails wherever an older node fails. Parse its template with `requires_basic`."""

    def _print(self, value: Value) -> None:
        if isinstance(value, Composite):
            raise Problem("a basic placeholder cannot print a map or struct")
        super()._print(value)

    def _run_conditional(self, node: Conditional, dot: Value) -> None:
        is_decided = False
        for condition, body in (*node.branches, (None, node.otherwise)):
            is_true = condition is None or bool(self._evaluate_action(condition, dot))
            output_length = len(self._output)
            self._run_body(body, dot)
            if is_decided or not is_true:
                del self._output[output_length:]
            is_decided |= is_true

    def _does_short_circuit(self, name: str, argument: Value) -> bool:
        return False

    def _call(self, name: str, function: Function, arguments: Sequence[Value]) -> Value:
        if name in COMPARISON_NAMES and not all(isinstance(value, bytes) for value in arguments):
            raise Problem("a basic placeholder compares only strings")
        if name == "index":
            match arguments:
                case [Composite(entries=entries), bytes(key)] if decode_text(key) in entries:
                    pass
                case _:
                    raise Problem("in a basic placeholder, `index` takes a map and one of its keys")
        return super()._call(name, function, arguments)
