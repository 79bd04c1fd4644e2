"""Evaluates a parsed template.

Parsing has already paid for running each node once. The evaluator therefore charges steps and literal text only where
nodes can run again: inside loops and invoked templates. Values that are looked up or built are always charged.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from attrs import define, field

from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import (
    ESCAPE_HINT,
    DataProblem,
    Location,
    PlaceholderError,
    Problem,
    TemplateError,
    TemplateLimitError,
)
from swarm.model.text.templates.formatting import format_value
from swarm.model.text.templates.functions import (
    FUNCTIONS,
    NO_TABLES,
    NO_VALUE,
    SHORT_CIRCUIT_TRUTH,
    Function,
    LookupTables,
    list_field_paths,
    make_lookup_function,
    make_missing_name_problem,
)
from swarm.model.text.templates.parser import parse_template
from swarm.model.text.templates.syntax import (
    Action,
    Body,
    Conditional,
    Constant,
    Dot,
    FunctionName,
    Invocation,
    Jump,
    Loop,
    Operand,
    Pipeline,
    Selection,
    Template,
    Variable,
)
from swarm.model.text.templates.values import (
    FILE_PATH_MAPS,
    USER_KEYED_MAPS,
    Composite,
    TemplateValue,
    Value,
    decode_text,
    describe_type,
    encode_text,
    format_available_names,
)

EVALUATION_DEPTH_MAX = 100
"""The maximum nesting depth of blocks and invoked templates together. It keeps the recursion within Python's limit."""


def expand_template(
    text: str,
    values: Mapping[str, TemplateValue],
    tables: LookupTables = NO_TABLES,
    budget: ExpansionBudget | None = None,
) -> str:
    """Return `text` with its placeholders replaced by their values. Each of the `tables` becomes a lookup function.

    Raises `TemplateError`. Without a `budget`, the text gets its own default budget.
    """
    if "{{" not in text:
        return text
    budget = ExpansionBudget() if budget is None else budget
    return Evaluator(parse_template(text, tables, budget), values, tables, budget).render_text()


@define
class Variables:
    """The variables in scope. An inner declaration hides an outer one of the same name."""

    _values: dict[str, list[Value]] = field(factory=dict)
    _declared: list[str] = field(factory=list)

    @property
    def mark(self) -> int:
        """The position to pass to `forget_since` at the end of the current block."""
        return len(self._declared)

    def declare(self, name: str, value: Value) -> None:
        self._values.setdefault(name, []).append(value)
        self._declared.append(name)

    def assign(self, name: str, value: Value) -> None:
        self._find_declarations(name)[-1] = value

    def read(self, name: str) -> Value:
        return self._find_declarations(name)[-1]

    def forget_since(self, mark: int) -> None:
        while len(self._declared) > mark:
            self._values[self._declared.pop()].pop()

    def _find_declarations(self, name: str) -> list[Value]:
        # The parser accepts a variable whose declaration may be skipped, such as one in the other branch of an `if`.
        if not (declarations := self._values.get(name)):
            raise Problem("a variable is not declared", f"variable {quote_input(name)} is not declared")
        return declarations


@define
class Evaluator:
    """One run of a template. Its methods raise `Problem`, which `render` attributes to the current placeholder."""

    template: Template
    values: Mapping[str, TemplateValue]
    tables: LookupTables
    budget: ExpansionBudget
    _output: list[bytes] = field(factory=list, init=False, repr=False)
    _variables: Variables = field(factory=Variables, init=False)
    _location: Location = field(default=Location("", 0, 0), init=False)
    _depth: int = field(default=0, init=False)
    _is_repeating: bool = field(default=False, init=False)

    def render(self) -> bytes:
        """Return the template's output. Raises `TemplateError`."""
        root = Composite("", self.values)
        self._variables.declare("$", root)
        try:
            self._run_body(self.template.body, root)
        except Problem as problem:
            raise PlaceholderError(self._location, problem) from None
        return b"".join(self._output)

    def render_text(self) -> str:
        """Return the template's output as text. Raises `TemplateError` if it is not valid UTF-8."""
        try:
            return self.render().decode()
        except UnicodeDecodeError:
            raise TemplateError("the placeholders expand to bytes that are not valid UTF-8") from None

    def _charge_repetition(self, steps: int, value: Value = None) -> None:
        if self._is_repeating:
            self.budget.charge_steps(steps)
            self._charge_length(value)

    def _charge_length(self, value: Value) -> Value:
        """Charge the cost of comparing or copying the value, and return it."""
        if isinstance(value, bytes):
            self.budget.charge_characters(len(value))
        return value

    def _run_body(self, body: Body, dot: Value) -> Jump | None:
        """Run the nodes in order. Return the `break` or `continue` that cut them short, if any."""
        if self._depth == EVALUATION_DEPTH_MAX:
            raise TemplateLimitError(f"templates and blocks are nested more than {EVALUATION_DEPTH_MAX} levels deep")
        self._depth += 1
        jump = None
        for node in body:
            self._charge_repetition(1, node if isinstance(node, bytes) else None)
            match node:
                case bytes():
                    self._output.append(node)
                case Action():
                    value = self._evaluate_action(node, dot)
                    if not node.pipeline.variables:
                        self._print(value)
                case Conditional():
                    jump = self._run_conditional(node, dot)
                case Loop():
                    jump = self._run_loop(node, dot)
                case Invocation():
                    self._run_invocation(node, dot)
                case Jump():
                    jump = self._follow_jump(node)
            if jump is not None:
                break
        self._depth -= 1
        return jump

    def _follow_jump(self, jump: Jump) -> Jump | None:
        return jump

    def _print(self, value: Value) -> None:
        self._output.append(NO_VALUE if value is None else format_value(value, self.budget))

    def _run_conditional(self, node: Conditional, dot: Value) -> Jump | None:
        mark, body = self._variables.mark, node.otherwise
        for condition, branch in node.branches:
            if value := self._evaluate_action(condition, dot):
                body, dot = branch, value if node.sets_dot else dot
                break
        jump = self._run_body(body, dot)
        self._variables.forget_since(mark)
        return jump

    def _run_loop(self, node: Loop, dot: Value) -> Jump | None:
        outer_mark, was_repeating, pipeline = self._variables.mark, self._is_repeating, node.action.pipeline
        collection = self._evaluate_action(node.action, dot)
        mark, is_empty, self._is_repeating = self._variables.mark, True, True
        for key, element in self._iterate(collection, len(pipeline.variables)):
            self.budget.charge_steps(1)
            is_empty = False
            # One variable receives the element. Two receive the key and the element.
            for name, value in zip(pipeline.variables, (key, element)[-len(pipeline.variables) :], strict=False):
                self._variables.assign(name, value)
            jump = self._run_body(node.body, element)
            self._variables.forget_since(mark)
            if jump is not None and jump.is_break:
                break
        self._is_repeating = was_repeating
        jump = self._run_body(node.otherwise, dot) if is_empty else None
        self._variables.forget_since(outer_mark)
        # In Go, a `break` in the `else` branch ends only this loop, while a `continue` there reaches the outer one.
        return None if jump is None or jump.is_break else jump

    def _iterate(self, collection: Value, variable_count: int) -> Iterator[tuple[Value, Value]]:
        """Yield the keys and elements of a `range`."""
        if isinstance(collection, Composite) and collection.is_map:
            self.budget.charge_steps(len(collection.entries))
            self.budget.charge_characters(sum(map(len, collection.entries)))
            for key in sorted(map(encode_text, collection.entries)):
                yield key, self._charge_length(collection.read_entry(decode_text(key)))
        elif isinstance(collection, int) and not isinstance(collection, bool):
            if variable_count > 1:
                raise Problem("`range` over an integer sets only one variable")
            for number in range(collection):
                yield None, type(collection)(number)
        elif collection is not None:
            raise Problem(f"`range` takes a map or an integer, not {describe_type(collection)}")

    def _run_invocation(self, node: Invocation, dot: Value) -> None:
        self._location = node.location
        self._charge_repetition(0, node.name)
        if node.name not in self.template.definitions:
            raise Problem("no template with this name is defined")
        self._run_definition(node.name, None if node.argument is None else self._evaluate_action(node.argument, dot))

    def _run_definition(self, name: bytes, argument: Value) -> None:
        outer = self._variables, self._is_repeating
        self._variables, self._is_repeating = Variables(), True
        self._variables.declare("$", argument)
        self._run_body(self.template.definitions[name], argument)
        self._variables, self._is_repeating = outer

    def _evaluate_action(self, action: Action, dot: Value) -> Value:
        self._location = action.location
        return self._evaluate_pipeline(action.pipeline, dot)

    def _evaluate_pipeline(self, pipeline: Pipeline, dot: Value) -> Value:
        """Evaluate `command | command`. The result of each command becomes the last argument of the next."""
        piped: tuple[Value, ...] = ()
        for first, *operands in pipeline.commands:
            if isinstance(first, FunctionName):
                piped = (self._evaluate_call(first.name, operands, piped, dot),)
            elif piped:
                raise Problem("the pipe `|` must be followed by a function")
            elif operands:
                raise Problem("only a function can take arguments")
            elif isinstance(first, Constant) and first.value is None:
                raise Problem("`nil` can only be an argument")
            else:
                piped = (self._evaluate_operand(first, dot),)
        for name in pipeline.variables:
            (self._variables.assign if pipeline.is_assignment else self._variables.declare)(name, piped[0])
        return piped[0]

    def _evaluate_operand(self, operand: Operand, dot: Value) -> Value:
        self._charge_repetition(1, operand.value if isinstance(operand, Constant) else None)
        match operand:
            case Constant():
                return operand.value
            case Dot():
                return self._charge_length(dot)
            case Variable():
                return self._charge_length(self._read_variable(operand.name))
            case FunctionName():
                return self._evaluate_call(operand.name, (), (), dot)
            case Pipeline():
                return self._evaluate_pipeline(operand, dot)
            case Selection():
                value = dot if isinstance(operand.base, Dot) else self._evaluate_operand(operand.base, dot)
                for name in operand.names:
                    value = self._select(value, name)
                return self._charge_length(value)

    def _read_variable(self, name: str) -> Value:
        return self._variables.read(name)

    def _select(self, value: Value, name: str) -> Value:
        """Return a struct's field or a map's entry."""
        if not isinstance(value, Composite):
            reason = f"{describe_type(value)} has no field"
            raise Problem(f"{reason}s", f"{reason} {quote_input(name)}")
        if name in value.entries:
            return value.read_entry(name)
        if value.is_map:
            reason, hint = USER_KEYED_MAPS[value.path], f"(available: {format_available_names(value.entries)})"
            raise DataProblem(f"{reason} of that name {hint}", f"{reason} {quote_input(name)} {hint}")
        known = f"known: {', '.join(list_field_paths('', self.values))}; {ESCAPE_HINT}"
        raise Problem(f"unknown field; {known}", f"{value.path}.{truncate_input(name)} is not known; {known}")

    def _evaluate_call(self, name: str, operands: Sequence[Operand], piped: tuple[Value, ...], dot: Value) -> Value:
        self._charge_repetition(1)
        function = FUNCTIONS.get(name) or make_lookup_function(name, self.tables[name], self._location)
        function.check_argument_count(len(operands) + len(piped))
        arguments: list[Value] = []
        for operand in operands:
            arguments.append(self._evaluate_operand(operand, dot))
            if self._does_short_circuit(name, arguments[-1]):
                return arguments[-1]
        return self._call(name, function, [*arguments, *piped])

    def _does_short_circuit(self, name: str, argument: Value) -> bool:
        return SHORT_CIRCUIT_TRUTH.get(name) is bool(argument)

    def _call(self, name: str, function: Function, arguments: Sequence[Value]) -> Value:
        match name, arguments:
            case "index", [Composite() as item, bytes(key)] if self._requires_key(item):
                if (text := decode_text(key)) not in item.entries:
                    reason = USER_KEYED_MAPS.get(item.path, "there is no field")
                    raise make_missing_name_problem(reason, text, item.entries, self._location)
                return self._charge_length(item.read_entry(text))
        return function.call(arguments, self.budget)

    def _requires_key(self, item: Composite) -> bool:
        """Return True for the two uses of `index` that Docker does not have, in which a missing key is an error."""
        # An empty path for a misspelled secret would hide the mistake. Go cannot index a struct at all.
        return item.path in FILE_PATH_MAPS if item.is_map else self.template.dialect.is_basic
