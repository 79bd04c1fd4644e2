"""Expands and validates the placeholders in a service spec.

As in Docker, placeholders work in the environment, hostname, and mounts of containers. They also work in the command,
environment and directory of a process.

Many programs use the same braces for templates of their own, so two kinds of strings are passed through unchanged: an
environment variable that names none of `.Service`, `.Node` and `.Task`, and an argument of a container that is not a
valid basic template. Docker does not expand a container's arguments at all, and with the full language, text such as
`--format '{{println}}'` would be mistaken for ours.

All strings in a spec share one `ExpansionBudget`. The managers admit a spec with a smaller budget than the nodes use,
which leaves a margin for longer values on the node and for specs that earlier releases stored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches

from attrs import define, evolve, field

from swarm.model.rules.containers import PATH_LENGTH_MAX
from swarm.model.rules.template_strings import list_template_strings
from swarm.model.specs import ContainerSpec, Mount, ProcessSpec, ServiceSpec
from swarm.model.states import MountType
from swarm.model.templates.context import build_sample_context
from swarm.model.text.quote import truncate_input
from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateLimitError, TemplateValue
from swarm.model.text.templates.basic import BasicEvaluator
from swarm.model.text.templates.checker import Checker
from swarm.model.text.templates.evaluator import Evaluator
from swarm.model.text.templates.functions import NO_TABLES
from swarm.model.text.templates.parser import parse_template

ADMISSION_EXPANSION_STEPS_MAX = 10_000
"""The maximum number of template expansion steps that the leader allows for one spec. It is enough for the 1,000
placeholders that a spec may have.
"""
ADMISSION_EXPANDED_CHARACTERS_MAX = 1 << 20

_ROOT_FIELD_NAMES = ("Service", "Node", "Task")
_MISSPELLING_SIMILARITY_MIN = 0.75
"""The minimum `difflib` ratio at which a name is treated as a misspelling of one of `_ROOT_FIELD_NAMES`."""
_LETTER_REMOVAL_TABLES = {root: str.maketrans("", "", root) for root in _ROOT_FIELD_NAMES}
_FIRST_FIELD_PATTERN = re.compile(r"\.(?<![\w.)]\.)([A-Za-z_]\w{0,11})")
"""Matches the first field name in a placeholder, capturing at most 12 characters. A longer name is cut to 12
characters, which is outside `_SIMILAR_NAME_LENGTHS`, so it is ignored.
"""
_SIMILAR_NAME_LENGTHS = range(3, 12)
"""The range of lengths that a field name can have and still be a plausible misspelling of one of `_ROOT_FIELD_NAMES`."""
_FIELDS_PER_BUDGET_STEP = 4
_BUDGET_STEPS_PER_COMPARISON = 10
"""The number of budget steps that one `difflib` comparison costs."""
_ROOT_FIELD_PATTERN = re.compile(r"\.(?:Service|Node|Task)\b")
_REPETITION_PATTERN = re.compile(r"\{\{-?\s*(?:range|template|block)\b")
"""Matches the actions that can make a template take more steps than it has characters."""


def expand_spec(spec: ServiceSpec, values: Mapping[str, TemplateValue]) -> ServiceSpec:
    """Return the spec with its placeholders expanded. Raises `TemplateError`, which names the field."""
    return _SpecExpander(values, ExpansionBudget()).expand_spec(spec)


def validate_templates(spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Raise `TemplateError` (a `ValueError`) if a placeholder in the spec would fail for a sample task, has a mistake in
    any branch, or is too expensive to expand.

    A stored spec (`former`) that fails this check can still be updated, as long as its templates stay the same and
    fail in the same way.
    """
    error = _find_template_error(spec)
    if error is None:
        return
    if former is not None and list_template_strings(spec) == list_template_strings(former):
        former_error = _find_template_error(former)
        are_over_budget = isinstance(error, TemplateLimitError) and isinstance(former_error, TemplateLimitError)
        if are_over_budget or str(error) == str(former_error):
            return
    raise error


def _find_template_error(spec: ServiceSpec) -> TemplateError | None:
    try:
        _CheckingExpander(build_sample_context(spec), make_admission_budget()).expand_spec(spec)
    except TemplateError as error:
        return error
    return None


def make_admission_budget() -> ExpansionBudget:
    """Return the budget for the templates of one request on a manager."""
    return ExpansionBudget(ADMISSION_EXPANSION_STEPS_MAX, ADMISSION_EXPANDED_CHARACTERS_MAX)


def has_only_basic_templates(spec: ServiceSpec, budget: ExpansionBudget) -> bool:
    """Return False if older nodes reject or misread a template of the spec, as far as the budget allows expanding it."""
    if not list_template_strings(spec):
        return True
    expander = _BasicExpander(build_sample_context(spec), budget)
    try:
        expander.expand_spec(spec)
    except TemplateLimitError:
        pass
    except TemplateError:
        return False
    return not expander.is_misread


def warn_about_unexpanded_templates(spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for the first variable and the first argument that are passed through unchanged, although they
    are valid templates. The spec must have passed `validate_templates`.
    """
    if not list_template_strings(spec):
        return
    expander = _SpecExpander(build_sample_context(spec), make_admission_budget())
    try:
        expander.expand_spec(spec)
    except TemplateError:
        return  # a stored spec may be invalid
    probe = _SpecExpander(expander.values, make_admission_budget())
    for name, text in expander.skipped_variables.items():
        if probe.can_expand(text):
            yield (
                f"environment variable {truncate_input(name)} is passed on unchanged because it does not name .Service, "
                ".Node or .Task; to expand it as Docker does, start its value with {{if .Task}}{{end}}"
            )
            break
    if any(_ROOT_FIELD_PATTERN.search(text) and probe.can_expand(text) for text in expander.skipped_arguments):
        yield (
            "an argument of the container is passed on unchanged because only basic placeholders are expanded in a "
            "container's command; put the template in an environment variable"
        )


@define
class _SpecExpander:
    """Expands the fields of one spec within one budget."""

    values: Mapping[str, TemplateValue]
    budget: ExpansionBudget
    skipped_variables: dict[str, str] = field(factory=dict, init=False)
    skipped_arguments: list[str] = field(factory=list, init=False)
    is_misread: bool = field(default=False, init=False)
    """Whether `expand_basic_text` has seen syntax to which older nodes give a different meaning."""

    def expand_spec(self, spec: ServiceSpec) -> ServiceSpec:
        expanded = runtime = spec.task.runtime
        match runtime:
            case ProcessSpec():
                expanded = evolve(
                    runtime,
                    command=tuple(
                        self.expand_field(f"argument {number}", text) for number, text in enumerate(runtime.command, 1)
                    ),
                    env=self.expand_env(runtime.env),
                    dir=self.expand_field("directory", runtime.dir),
                )
            case ContainerSpec():
                expanded = evolve(
                    runtime,
                    command=self.expand_container_arguments(runtime.command),
                    args=self.expand_container_arguments(runtime.args),
                    env=self.expand_env(runtime.env),
                    hostname=self.expand_field("hostname", runtime.hostname),
                    mounts=tuple(map(self.expand_mount, runtime.mounts)),
                )
        return spec if expanded == runtime else evolve(spec, task=evolve(spec.task, runtime=expanded))

    def expand_text(self, text: str) -> str:
        return Evaluator(
            parse_template(text, NO_TABLES, self.budget), self.values, NO_TABLES, self.budget
        ).render_text()

    def expand_basic_text(self, text: str) -> str:
        template = parse_template(text, NO_TABLES, self.budget, requires_basic=True)
        expanded = BasicEvaluator(template, self.values, NO_TABLES, self.budget).render_text()
        self.is_misread |= template.dialect.is_misread
        return expanded

    def can_expand(self, text: str) -> bool:
        try:
            self.expand_text(text)
        except TemplateError:
            return False
        return True

    def expand_field(self, field_name: str, text: str) -> str:
        """Expand the placeholders in one spec field. The message of any error starts with `field_name`."""
        if "{{" not in text:
            return text
        try:
            expanded = self.expand_text(text)
        except TemplateLimitError as error:
            raise TemplateLimitError(f"{field_name}: {error}") from None
        except TemplateError as error:
            raise TemplateError(f"{field_name}: {error}") from None
        if "\0" in expanded:
            raise TemplateError(f"{field_name}: the placeholders expand to text with a NUL character")
        return expanded

    def expand_container_arguments(self, arguments: Sequence[str]) -> tuple[str, ...]:
        """Expand each argument that is a valid basic template, and leave the others unchanged."""
        expanded = list(arguments)
        for index, text in enumerate(arguments):
            if "{{" not in text:
                continue
            try:
                expanded[index] = self.expand_basic_text(text)
            except TemplateLimitError as error:
                # An exhausted budget says nothing about whose placeholders these are, so it is always an error.
                raise TemplateLimitError(f"argument {index + 1}: {error}") from None
            except TemplateError:
                self.skipped_arguments.append(text)
        return tuple(expanded)

    def expand_env(self, env: Sequence[str]) -> tuple[str, ...]:
        """Expand the placeholders in the values of `NAME=value` environment entries. An entry is left unchanged if it
        has no `=`, or if its `{{...}}` syntax is meant for the task's program rather than for the cluster.
        """
        entries = list(env)
        for index, entry in enumerate(env):
            name, _, value = entry.partition("=")
            if "{{" not in value:
                continue
            where = f"environment variable {truncate_input(name)}"
            try:
                is_ours = _has_cluster_placeholder(value, self.budget)
            except TemplateLimitError as error:
                raise TemplateLimitError(f"{where}: {error}") from None
            if is_ours:
                entries[index] = f"{name}={self.expand_field(where, value)}"
            else:
                self.skipped_variables[name] = value
        return tuple(entries)

    def expand_mount(self, mount: Mount) -> Mount:
        """Expand the paths, labels and driver options of a mount."""
        texts = (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())
        if not any("{{" in text for text in texts):
            return mount
        mount_target = truncate_input(mount.target)

        def expand_path(field_name: str, text: str) -> str:
            path = self.expand_field(f"{field_name} of mount {mount_target}", text)
            if len(path) > PATH_LENGTH_MAX and path != text:
                raise TemplateLimitError(
                    f"{field_name} of mount {mount_target}: the path expands to more than {PATH_LENGTH_MAX} characters"
                )
            return path

        def expand_labels(what: str, labels: Mapping[str, str]) -> dict[str, str]:
            return {
                key: self.expand_field(f"{what} {truncate_input(key)} of mount {mount_target}", text)
                if "{{" in text
                else text
                for key, text in labels.items()
            }

        return evolve(
            mount,
            source=expand_path("source", mount.source),
            target=expand_path("target", mount.target),
            labels=expand_labels("label", mount.labels),
            driver_options=expand_labels("driver option", mount.driver_options),
        )


@define
class _CheckingExpander(_SpecExpander):
    """An expander that also looks for mistakes in the branches that its values do not select."""

    _checker_budget: ExpansionBudget = field(factory=ExpansionBudget, init=False)

    def expand_text(self, text: str) -> str:
        template = parse_template(text, NO_TABLES, self.budget)
        expanded = Evaluator(template, self.values, NO_TABLES, self.budget).render_text()
        Checker(template, self.values, NO_TABLES, self._checker_budget).render()
        return expanded

    def expand_mount(self, mount: Mount) -> Mount:
        # The managers expand a volume's name for each slot whenever they plan, so it must be cheap for every slot.
        if mount.type is MountType.VOLUME and _REPETITION_PATTERN.search(mount.source):
            raise TemplateError(
                f"source of mount {truncate_input(mount.target)}: a volume name cannot use range, template or block"
            )
        return _SpecExpander.expand_mount(self, mount)


class _BasicExpander(_SpecExpander):
    """An expander that fails wherever an older node fails."""

    def expand_text(self, text: str) -> str:
        return self.expand_basic_text(text)


def _has_cluster_placeholder(text: str, budget: ExpansionBudget) -> bool:
    """Return True if a string contains cluster placeholders, or likely misspellings of them.

    Placeholders such as `{{ correspondent }}` and `{{.Names}}` are meant for the program itself.
    """
    seen: set[str] = set()
    # Other dots, such as those of addresses and host names, are free: the expression skips them in linear time.
    for count, match in enumerate(_FIRST_FIELD_PATTERN.finditer(text), 1):
        if count % _FIELDS_PER_BUDGET_STEP == 0:
            budget.charge_steps(1)
        name = match[1]
        if name in seen or len(name) not in _SIMILAR_NAME_LENGTHS:
            continue
        seen.add(name)
        if name in _ROOT_FIELD_NAMES:
            return True
        budget.charge_steps(1)
        for root, without_letters in _LETTER_REMOVAL_TABLES.items():
            # The shared letters are an upper bound of the matches that `difflib` can find, and far cheaper to count.
            shared = len(name) - len(name.translate(without_letters))
            if 2 * shared >= _MISSPELLING_SIMILARITY_MIN * (len(name) + len(root)):
                budget.charge_steps(_BUDGET_STEPS_PER_COMPARISON)
                if get_close_matches(name, [root], 1, _MISSPELLING_SIMILARITY_MIN):
                    return True
    return False
