"""Finds the mistakes in a template before its real values are known.

The checker runs every branch and loop body once, with sample values, and reports only what does not depend on the
values: unknown fields, undefined templates, and arguments of the wrong type or number. Such a placeholder fails
whenever it runs. A missing label or secret is not reported, because a condition may guard it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from attrs import define, field

from swarm.model.text.templates.errors import DataProblem
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.functions import COMPARISON_NAMES, SHORT_CIRCUIT_TRUTH, Function
from swarm.model.text.templates.syntax import Body, Conditional, Jump, Loop
from swarm.model.text.templates.values import Composite, Value, describe_type

_UNKNOWN = Composite("?", {})
"""Stands for a value whose type depends on the real values. Any use of it is accepted."""


@define
class Checker(Evaluator):
    """An evaluator whose `render` raises `TemplateError` for a mistake in any branch. Its output has no meaning."""

    _checked_invocations: set[tuple[bytes, str]] = field(factory=set, init=False, repr=False)

    def _follow_jump(self, jump: Jump) -> None:
        return None

    def _print(self, value: Value) -> None:
        if value is not _UNKNOWN:
            super()._print(value)

    def _check_branch(self, body: Body, dot: Value) -> None:
        mark = self._variables.mark
        self._run_body(body, dot)
        self._variables.forget_since(mark)

    def _run_conditional(self, node: Conditional, dot: Value) -> None:
        mark = self._variables.mark
        for condition, body in node.branches:
            value = self._evaluate_action(condition, dot)
            if value is not None:  # a template that is invoked without an argument may guard its uses of the dot
                self._check_branch(body, value if node.sets_dot else dot)
        self._check_branch(node.otherwise, dot)
        self._variables.forget_since(mark)

    def _run_loop(self, node: Loop, dot: Value) -> None:
        mark, names = self._variables.mark, node.action.pipeline.variables
        collection = self._evaluate_action(node.action, dot)
        element: Value = _UNKNOWN
        if collection is not _UNKNOWN and collection is not None:
            next(self._iterate(collection, len(names)), None)  # raises for a type that has no elements
            element = b"" if isinstance(collection, Composite) else 0
        loop_mark = self._variables.mark
        for name in names:
            self._variables.declare(name, element)  # the keys of a map are strings, like its elements
        self._run_body(node.body, element)
        self._variables.forget_since(loop_mark)
        self._check_branch(node.otherwise, dot)
        self._variables.forget_since(mark)

    def _run_definition(self, name: bytes, argument: Value) -> None:
        # Checking each template once for each type of argument ends any recursion.
        key = name, _identify_type(argument)
        if key not in self._checked_invocations:
            self._checked_invocations.add(key)
            super()._run_definition(name, argument)

    def _read_variable(self, name: str) -> Value:
        value = super()._read_variable(name)
        return _UNKNOWN if name in self.template.assigned_variables else value

    def _select(self, value: Value, name: str) -> Value:
        if value is _UNKNOWN:
            return _UNKNOWN
        return b"" if isinstance(value, Composite) and value.is_map else super()._select(value, name)

    def _does_short_circuit(self, name: str, argument: Value) -> bool:
        return argument is None and name == "and"

    def _call(self, name: str, function: Function, arguments: Sequence[Value]) -> Value:
        if name in SHORT_CIRCUIT_TRUTH and len(set(map(_identify_type, arguments))) > 1:
            return _UNKNOWN
        if _UNKNOWN not in arguments:
            with suppress(DataProblem):
                return super()._call(name, function, arguments)
        if name in ("index", *SHORT_CIRCUIT_TRUTH):
            return _UNKNOWN
        return 0 if name == "len" else False if name in ("not", *COMPARISON_NAMES) else b""


def _identify_type(value: Value) -> str:
    return value.path if isinstance(value, Composite) else describe_type(value)
