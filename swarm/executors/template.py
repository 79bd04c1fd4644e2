"""Expands placeholders such as `{{.Task.Slot}}` in a task's spec. The node does this before it starts the task.

As with Docker, they work in the environment, hostname and mounts of containers. They also work in a container's
command, but many programs use such braces themselves, so an argument with an unknown placeholder is passed on
unchanged.

Beyond Docker's, `{{index .Task.Secrets "db-password"}}` and `.Task.Configs` stand for the path of a file, for programs
that want it as an argument. The content is never inserted, because everyone can read command lines.

All texts of a spec share one `Budget`, and each templated file has its own. The managers admit a spec with a smaller budget
than the nodes use, which leaves a margin for longer values on the node and for specs that earlier releases stored.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches

from attrs import evolve, field, frozen

from swarm.executors.base import ExecutorError, Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.rules.containers import PATH_LENGTH_MAX
from swarm.model.rules.limits import template_texts
from swarm.model.specs import ContainerSpec, FileUse, Mount, ProcessSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import brief
from swarm.model.text.templates import ENV, Budget, Tables, TemplateError, TemplateLimitError, Value
from swarm.model.text.templates import expand as expand  # executors of others import it from here

ADMISSION_STEPS_MAX = 10_000
"""The leader's template budget for one spec: enough steps for the 1,000 placeholders that it may have."""
ADMISSION_CHARACTERS_MAX = 1 << 20
FILE_PLACEHOLDERS_MAX = 10_000
"""The maximum number of placeholders in one templated secret or config."""
FILES_GROWTH_BYTES_MAX = 16 << 20
"""The maximum number of bytes that expansion may add to a task's files. The node keeps them in memory."""

_ROOTS = ("Service", "Node", "Task")
_SIMILARITY_MIN = 0.75
"""The `difflib` ratio from which a name counts as a misspelled root."""
_WITHOUT_LETTERS = {root: str.maketrans("", "", root) for root in _ROOTS}
_FIELD = re.compile(r"\.(?<![\w.)]\.)([A-Za-z_]\w{0,11})")
"""The first name of a placeholder. A longer name is cut off, at a length that is not among `_SIMILAR_LENGTHS`."""
_SIMILAR_LENGTHS = range(3, 12)
"""The lengths of the names that can resemble one of `_ROOTS`."""
_FIELDS_PER_STEP = 4
_COMPARISON_STEPS = 10
"""The cost of one `difflib` comparison."""
_SAMPLE_ID = "x" * 25
"""A stand-in for an ID during validation, with the length of a real one."""


def values_of(workload: Workload) -> dict[str, Value]:
    """The values of a task's placeholders, as nested mappings: `values["Service"]["Name"]`."""
    return {
        "Service": {
            "ID": str(workload.service_id),
            "Name": workload.spec.name,
            "Labels": dict(workload.spec.labels),
        },
        "Node": {
            "ID": str(workload.node_id),
            "Hostname": workload.hostname or workload.description.hostname,
            "Platform": {
                "Architecture": workload.description.platform.architecture,
                "OS": workload.description.platform.os,
            },
        },
        "Task": {
            "ID": str(workload.task_id),
            "Name": workload.name,
            "Slot": _slot(workload),
            "Secrets": _places(workload, FileKind.SECRET),
            "Configs": _places(workload, FileKind.CONFIG),
        },
    }


def _slot(workload: Workload) -> str:
    """The slot's number, which starts at 0 for jobs. A task of a global service has its node's ID instead."""
    return workload.spec.part(workload.slot, workload.node_id)


def _places(workload: Workload, kind: FileKind) -> dict[str, Value]:
    """The paths under which the task itself finds its files of this kind, by name."""
    in_container = isinstance(workload.spec.task.runtime, ContainerSpec)
    uses = [use for use in workload.spec.task.files if use.kind is kind]
    return {use.name: use.container_path if in_container else workload.path_of(use) for use in uses}


def expand_workload(workload: Workload) -> Workload:
    """The workload with all placeholders expanded. Raises an `ExecutorError` that says where a wrong one is."""
    try:
        return evolve(workload, spec=_expand_spec(workload.spec, values_of(workload), Budget()))
    except TemplateError as error:
        raise ExecutorError(str(error)) from None


def expand_file(workload: Workload, use: FileUse, contents: Mapping[FileUse, bytes]) -> bytes:
    """Return the content of one templated secret or config. See `expand_files`."""
    return dict(expand_files(workload, [use], contents))[use]


def expand_files(
    workload: Workload, templates: Collection[FileUse], contents: Mapping[FileUse, bytes]
) -> Iterator[tuple[FileUse, bytes]]:
    """Yield each of the `templates` with the content that this task gets. `contents` are all files of the task.

    Besides the placeholders, `{{env "NAME"}}`, `{{secret "NAME"}}` and `{{config "NAME"}}` stand for a variable of the task
    and for its other files, by the name or the target. Raises `ExecutorError`, whose text has nothing of a secret.
    """
    if not templates:
        return
    tables: dict[str, Mapping[str, str]] = {ENV: _environment(expand_workload(workload))}
    for kind in FileKind:
        uses = [use for use in contents if use.kind is kind]
        tables[kind.value] = _FileTable(
            {name: contents[use] for use in uses for name in (use.name, use.target) if name}
        )
    values, growth = values_of(workload), 0
    for use in templates:
        try:
            data = _expand_content(contents[use], values, tables)
            growth += len(data) - len(contents[use])
            if growth > FILES_GROWTH_BYTES_MAX:
                raise TemplateLimitError(
                    f"templates add more than {FILES_GROWTH_BYTES_MAX >> 20} MiB to the task's files"
                )
        except TemplateError as error:
            may_leak = use.kind is FileKind.SECRET and not isinstance(error, TemplateLimitError)
            why = "its template has a wrong placeholder" if may_leak else str(error)
            raise ExecutorError(f"{use.kind.value} {use.name}: {why}") from None
        yield use, data


def _expand_content(data: bytes, values: Mapping[str, Value], tables: Tables) -> bytes:
    if data.count(b"{{") > FILE_PLACEHOLDERS_MAX:
        raise TemplateLimitError(f"its template has more than {FILE_PLACEHOLDERS_MAX} placeholders")
    return expand(_text(data), values, tables).encode(errors="surrogateescape")


@frozen(eq=False)
class _FileTable(Mapping[str, str]):
    """A task's files by name. Only the files that a template reads are decoded, since a task may have 250 MB of them."""

    _contents: Mapping[str, bytes] = field(repr=False)

    def __getitem__(self, name: str) -> str:
        return _text(self._contents[name])

    def __contains__(self, name: object) -> bool:
        return name in self._contents

    def __iter__(self) -> Iterator[str]:
        return iter(self._contents)

    def __len__(self) -> int:
        return len(self._contents)


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _environment(workload: Workload) -> dict[str, str]:
    runtime = workload.spec.task.runtime
    entries = runtime.env if isinstance(runtime, ContainerSpec | ProcessSpec) else ()
    return {name: value for name, equals, value in (entry.partition("=") for entry in entries) if equals}


def check(spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Raise `TemplateError` (a `ValueError`) if a placeholder of the spec is wrong on every node, or too expensive.

    A stored spec (`former`) that exceeds the budget can still be changed, as long as its templates stay the same.
    """
    try:
        _expand_sample(spec)
    except TemplateLimitError:
        if former is None or template_texts(spec) != template_texts(former) or not _exceeds_budget(former):
            raise


def _expand_sample(spec: ServiceSpec) -> None:
    task, service, node = TaskId(_SAMPLE_ID), ServiceId(_SAMPLE_ID), NodeId(_SAMPLE_ID)
    sample = Workload(task, service, RevisionNumber(1), Slot(1), node, "host", spec)
    _expand_spec(spec, values_of(sample), Budget(ADMISSION_STEPS_MAX, ADMISSION_CHARACTERS_MAX))


def _exceeds_budget(spec: ServiceSpec) -> bool:
    try:
        _expand_sample(spec)
    except TemplateError as error:
        return isinstance(error, TemplateLimitError)
    return False


def _expand_spec(spec: ServiceSpec, values: Mapping[str, Value], budget: Budget) -> ServiceSpec:
    runtime, expander = spec.task.runtime, _Expander(values, budget)
    expanded = runtime
    match runtime:
        case ProcessSpec():
            expanded = evolve(
                runtime,
                command=expander.expand_arguments(runtime.command, keep_unknown=False),
                env=expander.expand_env(runtime.env),
                dir=expander.expand_field("directory", runtime.dir),
            )
        case ContainerSpec():
            expanded = evolve(
                runtime,
                command=expander.expand_arguments(runtime.command, keep_unknown=True),
                args=expander.expand_arguments(runtime.args, keep_unknown=True),
                env=expander.expand_env(runtime.env),
                hostname=expander.expand_field("hostname", runtime.hostname),
                mounts=tuple(map(expander.expand_mount, runtime.mounts)),
            )
    return spec if expanded == runtime else evolve(spec, task=evolve(spec.task, runtime=expanded))


@frozen
class _Expander:
    """Expands the fields of one spec within one budget."""

    values: Mapping[str, Value]
    budget: Budget

    def expand_field(self, where: str, text: str) -> str:
        """Expand one text. An error names the field (`where`) and keeps its class."""
        try:
            return expand(text, self.values, budget=self.budget)
        except TemplateError as error:
            raise type(error)(f"{where}: {error}") from None

    def expand_arguments(self, arguments: Sequence[str], *, keep_unknown: bool) -> tuple[str, ...]:
        """Expand a command line. With `keep_unknown`, an argument with a wrong placeholder stays unchanged."""
        expanded = list(arguments)
        for index, text in enumerate(arguments):
            if "{{" not in text:
                continue
            try:
                expanded[index] = self.expand_field(f"argument {index + 1}", text)
            except TemplateError as error:
                # `docker ps --format '{{.Names}}'` has placeholders of its own. An exhausted budget says nothing about
                # whose placeholders they are, so it is always an error.
                if not keep_unknown or isinstance(error, TemplateLimitError):
                    raise
        return tuple(expanded)

    def expand_env(self, env: Sequence[str]) -> tuple[str, ...]:
        """Expand values only. An entry without `=` stays as it is, and so does a value with braces of another program."""
        entries = list(env)
        for index, entry in enumerate(env):
            name, _, value = entry.partition("=")
            if "{{" not in value:
                continue
            where = f"environment variable {brief(name)}"
            try:
                is_ours = _has_cluster_placeholder(value, self.budget)
            except TemplateLimitError as error:
                raise TemplateLimitError(f"{where}: {error}") from None
            if is_ours:
                entries[index] = f"{name}={self.expand_field(where, value)}"
        return tuple(entries)

    def expand_mount(self, mount: Mount) -> Mount:
        """Expand the paths, labels and driver options of a mount."""
        texts = (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())
        if not any("{{" in text for text in texts):
            return mount
        of_mount = f"of mount {brief(mount.target)}"

        def expand_path(what: str, text: str) -> str:
            path = self.expand_field(f"{what} {of_mount}", text)
            if len(path) > PATH_LENGTH_MAX and path != text:
                raise TemplateLimitError(f"{what} {of_mount}: it expands to more than {PATH_LENGTH_MAX} characters")
            return path

        def expand_labels(what: str, labels: Mapping[str, str]) -> dict[str, str]:
            return {
                key: self.expand_field(f"{what} {brief(key)} {of_mount}", text) if "{{" in text else text
                for key, text in labels.items()
            }

        return evolve(
            mount,
            source=expand_path("source", mount.source),
            target=expand_path("target", mount.target),
            labels=expand_labels("label", mount.labels),
            driver_options=expand_labels("driver option", mount.driver_options),
        )


def _has_cluster_placeholder(text: str, budget: Budget) -> bool:
    """Return whether a text has placeholders of the cluster, or what may be mistyped ones.

    `{{ correspondent }}` and `{{.Names}}` are for the program itself.
    """
    seen: set[str] = set()
    # Other dots, such as those of addresses and host names, are free: the expression skips them in linear time.
    for count, match in enumerate(_FIELD.finditer(text), 1):
        if count % _FIELDS_PER_STEP == 0:
            budget.charge_steps(1)
        name = match[1]
        if name in seen or len(name) not in _SIMILAR_LENGTHS:
            continue
        seen.add(name)
        if name in _ROOTS:
            return True
        budget.charge_steps(1)
        for root, without_letters in _WITHOUT_LETTERS.items():
            # The shared letters are an upper bound of the matches that `difflib` can find, and far cheaper to count.
            shared = len(name) - len(name.translate(without_letters))
            if 2 * shared >= _SIMILARITY_MIN * (len(name) + len(root)):
                budget.charge_steps(_COMPARISON_STEPS)
                if get_close_matches(name, [root], 1, _SIMILARITY_MIN):
                    return True
    return False
