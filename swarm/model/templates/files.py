"""Expands and validates templated secrets and configs. Each file has its own `ExpansionBudget`.

In addition to the placeholders of a spec, a file can use `{{env "NAME"}}`, `{{secret "NAME"}}` and `{{config "NAME"}}`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from attrs import field

from swarm.classes import frozen
from swarm.model.specs import ContainerSpec, FileReference, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.templates.context import build_sample_context
from swarm.model.text.templates import (
    ENV_FUNCTION_NAME,
    ExpansionBudget,
    LookupTables,
    TemplateError,
    TemplateLimitError,
    TemplateValue,
)
from swarm.model.text.templates.basic import BasicEvaluator
from swarm.model.text.templates.checker import Checker
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.parser import parse_template
from swarm.model.text.templates.syntax import Template
from swarm.model.text.templates.values import decode_text

FILE_PLACEHOLDERS_MAX = 10_000
"""The maximum number of placeholders in one templated secret or config."""

_TABLE_NAMES = (ENV_FUNCTION_NAME, *(kind.value for kind in FileKind))
_SAMPLE_SPEC = ServiceSpec("service", TaskSpec(ProcessSpec(("program",))))


def build_lookup_tables(spec: ServiceSpec, contents: Mapping[FileReference, bytes]) -> LookupTables:
    """Return the tables of `env`, `secret` and `config` for a task with these files."""
    runtime = spec.task.runtime
    entries = runtime.env if isinstance(runtime, ContainerSpec | ProcessSpec) else ()
    env = {name: value for name, equals, value in (entry.partition("=") for entry in entries) if equals}
    tables: dict[str, Mapping[str, str]] = {ENV_FUNCTION_NAME: env}
    for kind in FileKind:
        uses = [use for use in contents if use.kind is kind]
        # Docker looks up targets only, so a target takes precedence over the name of another file.
        by_name = {use.name: contents[use] for use in uses}
        tables[kind.value] = _TemplateFiles(by_name | {use.target or use.name: contents[use] for use in uses})
    return tables


def expand_file_content(data: bytes, values: Mapping[str, TemplateValue], tables: LookupTables) -> bytes:
    """Return the expanded content of a file. Raises `TemplateError`; report it with `describe_file_error`."""
    budget = ExpansionBudget()
    return Evaluator(_parse_file(data, budget), values, tables, budget).render()


def describe_file_error(kind: FileKind, name: str, error: TemplateError) -> str:
    """Return the message for an error in a file's template. It quotes no part of a secret."""
    return f"{kind.value} {name}: {error.redact() if kind is FileKind.SECRET else error}"


def find_file_template_error(data: bytes) -> TemplateError | None:
    """Return a mistake that the template has regardless of the service that uses it, or None."""
    budget, values = ExpansionBudget(), build_sample_context(_SAMPLE_SPEC)
    values["Service"] = {"ID": "id", "Name": _SAMPLE_SPEC.name, "Labels": _SampleTable()}
    tables = dict.fromkeys(_TABLE_NAMES, _SampleTable())
    try:
        template = _parse_file(data, budget)
        Checker(template, values, tables, ExpansionBudget()).render()
    except TemplateError as error:
        return error
    if template.dialect.is_basic:
        return None
    # Only a real run shows how often loops and recursive templates repeat.
    try:
        Evaluator(template, values, tables, budget).render()
    except TemplateError as error:
        return error if isinstance(error, TemplateLimitError) else None  # other errors depend on the sample values
    return None


def has_basic_syntax(data: bytes, budget: ExpansionBudget) -> bool:
    """Return False if the template has syntax that older nodes reject or misread, as far as the budget allows reading it."""
    try:
        return not _parse_file(data, budget, requires_basic=True).dialect.is_misread
    except TemplateLimitError:
        return True
    except TemplateError:
        return False


def are_basic_file_templates(spec: ServiceSpec, templates: Collection[bytes]) -> bool:
    """Return True if nodes that know only the basic language expand these files for the service as the current version
    does. This depends on the service, because such nodes also evaluate the branches that are not taken.
    """
    if not templates:
        return True
    values, tables = build_sample_context(spec), build_lookup_tables(spec, dict.fromkeys(spec.task.files, b""))
    # One budget for all files bounds the leader's work. Exceeding it only keeps the service off older nodes.
    budget = ExpansionBudget()
    for data in templates:
        try:
            template = _parse_file(data, budget, requires_basic=True)
            BasicEvaluator(template, values, tables, budget).render()
        except TemplateError:
            return False
        if template.dialect.is_misread:
            return False
    return True


def _parse_file(data: bytes, budget: ExpansionBudget, *, requires_basic: bool = False) -> Template:
    if data.count(b"{{") > FILE_PLACEHOLDERS_MAX:
        raise TemplateLimitError(f"the template has more than {FILE_PLACEHOLDERS_MAX} placeholders")
    return parse_template(decode_text(data), _TABLE_NAMES, budget, requires_basic=requires_basic)


@frozen(eq=False)
class _TemplateFiles(Mapping[str, str]):
    """A mapping of a task's secrets or configs by name. A file is decoded only when a template reads it, since a task
    may have 250 MB of files.
    """

    _contents: Mapping[str, bytes] = field(repr=False)

    def __getitem__(self, name: str) -> str:
        return decode_text(self._contents[name])

    def __contains__(self, name: object) -> bool:
        return name in self._contents

    def __iter__(self) -> Iterator[str]:
        return iter(self._contents)

    def __len__(self) -> int:
        return len(self._contents)


class _SampleTable(Mapping[str, str]):
    """A lookup table that has a short value for every name."""

    def __getitem__(self, name: str) -> str:
        return "sample"

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0
