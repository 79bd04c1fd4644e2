"""Loads Compose files into a single tree, with variables interpolated and later files overriding earlier ones.

Included and extended files are merged in. Files are read through a function that the caller provides. All problems are
collected and reported together.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from posixpath import dirname, join

from attrs import field

from swarm.classes import frozen
from swarm.commands.common.input import describe_read_error
from swarm.commands.compose.source.env_files import VariableSources, parse_env_file
from swarm.commands.compose.source.merge import apply_merge_tags, finalize_merge, merge_values
from swarm.commands.compose.source.paths import FileReader, make_absolute, resolve_paths
from swarm.commands.compose.source.syntax import parse_documents
from swarm.commands.compose.source.text import ComposeError, SourceText, Value, decode_compose_file, find_location
from swarm.commands.compose.source.variables import interpolate_tree
from swarm.commands.compose.wording import UNSET_VARIABLES
from swarm.model.text import decode_text

ENVIRONMENT_FILE = ".env"
"""The default env file, next to the first Compose file. Variables in the user's environment take precedence."""
COMPOSE_FILE_VARIABLE = "COMPOSE_FILE"
"""The environment variable that overrides the default files. It may also be set in `.env`."""
PROJECT_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
"""The variable that holds the stack's name."""
INCLUDED_FILES_MAX = 200
"""The maximum number of included and extended files. A file is counted each time it is referenced."""

_TOP_LEVEL_SECTIONS = ("services", "networks", "volumes", "secrets", "configs")


@frozen
class ComposeFile:
    """A Compose file: its name for error messages, its text, and the base directory for its relative paths."""

    name: str
    text: str
    directory: str
    is_stdin: bool = False


def load_compose_files(
    name: str,
    sources: Sequence[ComposeFile],
    environment: Mapping[str, str],
    read_file: FileReader,
    *,
    reads_dotenv: bool = True,
    variables: VariableSources | None = None,
) -> tuple[Value, Mapping[str, str], list[str]]:
    """Load the files of the stack `name`, and return the merged tree, the variables and the warnings. Raises
    `ComposeError`.

    `reads_dotenv` is false if `environment` already includes env files that replace the default one. The sources of
    the variables are recorded in `variables`.
    """
    problems: list[str] = []
    unset: dict[str, None] = {}
    loader = _ComposeLoader(read_file, problems, unset, variables or VariableSources())
    environment = {**environment, PROJECT_NAME_VARIABLE: name}
    if reads_dotenv:
        environment = loader.load_env_file(environment, join(sources[0].directory, ENVIRONMENT_FILE), is_required=False)
    tree: Value = None
    for source in sources:
        tree = loader.merge_file(tree, source, environment, ())
    warnings = UNSET_VARIABLES.describe([*unset])
    if problems:
        raise ComposeError(problems, warnings)
    return tree, environment, warnings


@frozen
class _ComposeLoader:
    """Loads a set of related Compose files and holds the state that they share."""

    read: FileReader
    problems: list[str]
    unset: dict[str, None]
    """The referenced variables that are not set, in the order in which they were found."""
    variables: VariableSources
    _opened: list[str] = field(factory=list)

    def load_env_file(self, environment: Mapping[str, str], path: str, is_required: bool = True) -> Mapping[str, str]:
        """Return `environment` plus the variables of an env file. Variables that are already set take precedence."""
        try:
            text = decode_text(self.read(path), "surrogateescape")
            values = parse_env_file(text, path, environment, self._record_unset_variable)
            self.variables.note_references(text)
            self.variables.supplied.setdefault(path, set()).update(values.keys() - environment.keys())
            return {**values, **environment}
        except (FileNotFoundError, IsADirectoryError) as error:
            if is_required:
                self.problems.append(f"{path} cannot be read: {error.strerror}")
        except (OSError, ValueError) as error:
            self.problems.append(f"{path} cannot be used: {describe_read_error(error)}")
        return environment

    def merge_file(
        self, tree: Value, source: ComposeFile, environment: Mapping[str, str], include_chain: tuple[str, ...]
    ) -> Value:
        """Merge a file's documents into `tree`. `include_chain` lists the files that include this one."""
        for document in self._parse_documents(source, environment):
            document = self._resolve_includes(document, source, environment, include_chain)
            document = self._resolve_extends(document, source, environment)
            tree = finalize_merge(merge_values(apply_merge_tags(tree, document), document))
        return tree

    def _parse_documents(self, source: ComposeFile, environment: Mapping[str, str]) -> list[Value]:
        self.variables.note_references(source.text)
        try:
            documents = parse_documents(source.text, source.name)
        except ComposeError as error:
            self.problems.extend(error.problems)
            return []
        return [
            interpolate_tree(document, environment, self._record_unset_variable, self.problems)
            for document in documents
        ]

    def _record_unset_variable(self, name: str) -> None:
        self.unset.setdefault(name)
        self.variables.unset.add(name)

    def _open_file(self, path: str, reference: Value) -> ComposeFile | None:
        """Read the file that `reference` refers to. If that fails, record an error and return None."""
        self._opened.append(path)
        try:
            if len(self._opened) > INCLUDED_FILES_MAX:
                raise ValueError(f"more than {INCLUDED_FILES_MAX} files are included or extended")
            return ComposeFile(path, decode_compose_file(self.read(path)), dirname(path))
        except (OSError, ValueError) as error:
            self._record_error(reference, f"{path} cannot be read: {describe_read_error(error)}")
            return None

    def _record_error(self, value: Value, reason: str) -> None:
        self.problems.append(f"{find_location(value)}: {reason}")

    # --- include ---------------------------------------------------------------------------------------------------
    def _resolve_includes(
        self, tree: Value, source: ComposeFile, environment: Mapping[str, str], include_chain: tuple[str, ...]
    ) -> Value:
        """Return `tree` merged on top of everything that it includes."""
        if not isinstance(tree, dict) or SourceText("include") not in tree:
            return tree
        included = tree[SourceText("include")]
        tree = {key: value for key, value in tree.items() if key != "include"}
        for item in included if isinstance(included, list) else [included]:
            entry = item if isinstance(item, dict) else {SourceText("path"): item}
            paths = [
                make_absolute(path, source.directory, environment)
                for path in _list_source_texts(entry.get(SourceText("path")))
            ]
            if not paths or set(entry) - {"path", "project_directory", "env_file"}:
                self._record_error(
                    included, "include: expected a path, or a mapping with path, project_directory and env_file"
                )
                continue
            if paths[0] in include_chain:
                self._record_error(item, f"include: {paths[0]} includes itself")
                continue
            included_tree = self._load_include(entry, paths, source, environment, (*include_chain, paths[0]))
            sections = (
                {key: value for key, value in included_tree.items() if key in _TOP_LEVEL_SECTIONS}
                if isinstance(included_tree, dict)
                else None
            )
            tree = merge_values(apply_merge_tags(sections, tree), tree)
        return tree

    def _load_include(
        self,
        entry: Mapping[SourceText, Value],
        paths: Sequence[str],
        source: ComposeFile,
        environment: Mapping[str, str],
        include_chain: tuple[str, ...],
    ) -> Value:
        """Load the files of one `include` entry, and return them as a tree with absolute paths. Each entry has its own
        base directory and variables.
        """
        project_dirs = _list_source_texts(entry.get(SourceText("project_directory")))
        directory = make_absolute(project_dirs[0], source.directory, environment) if project_dirs else dirname(paths[0])
        variables = environment
        for file in _list_source_texts(entry.get(SourceText("env_file"))):
            if file != "/dev/null":
                variables = self.load_env_file(variables, make_absolute(file, source.directory, environment))
        if not entry.get(SourceText("env_file")):
            variables = self.load_env_file(variables, join(directory, ENVIRONMENT_FILE), is_required=False)
        tree: Value = None
        for path in paths:
            opened = self._open_file(path, entry.get(SourceText("path")))
            if opened is not None:
                tree = self.merge_file(tree, ComposeFile(path, opened.text, directory), variables, include_chain)
        return _resolve_bare_variables(resolve_paths(tree, directory, environment), variables, self.variables)

    # --- extends ---------------------------------------------------------------------------------------------------
    def _resolve_extends(self, tree: Value, source: ComposeFile, environment: Mapping[str, str]) -> Value:
        """Return `tree` with each service merged on top of the service that it extends."""
        services = tree.get(SourceText("services")) if isinstance(tree, dict) else None
        if not isinstance(tree, dict) or not isinstance(services, dict):
            return tree
        done: dict[str, Value] = {}
        extended = {name: self._extend_service(name, services, source, environment, done, ()) for name in services}
        return {**tree, SourceText("services"): extended}

    def _extend_service(
        self,
        name: str,
        services: Mapping[SourceText, Value],
        source: ComposeFile,
        environment: Mapping[str, str],
        resolved: dict[str, Value],
        extends_chain: tuple[tuple[str, str], ...],
    ) -> Value:
        """Return a service from `source`, merged on top of the base service that it extends.

        `extends_chain` lists the (file, service) pairs that extend this service. It is used to detect cycles.
        """
        service = services[SourceText(name)]
        if name in resolved:
            return resolved[name]
        if not isinstance(service, dict) or service.get(SourceText("extends")) is None:
            return service
        extends = service[SourceText("extends")]
        overrides = {key: value for key, value in service.items() if key != "extends"}
        entry = extends if isinstance(extends, dict) else {SourceText("service"): extends}
        base_name, file = entry.get(SourceText("service")), entry.get(SourceText("file"))
        if (
            not isinstance(base_name, SourceText)
            or not isinstance(file, SourceText | None)
            or set(entry) - {"service", "file"}
        ):
            self._record_error(
                extends, f"services.{name}.extends: expected a service name, or a mapping with service and file"
            )
            return overrides
        if (source.name, name) in extends_chain:
            self._record_error(extends, f"services.{name}.extends: the service extends itself")
            return overrides
        extends_chain = (*extends_chain, (source.name, name))
        if file:
            base = self._load_base_service(
                base_name, make_absolute(file, source.directory, environment), environment, extends_chain
            )
        elif base_name in services:
            base = self._extend_service(base_name, services, source, environment, resolved, extends_chain)
        else:
            self._record_error(extends, f"services.{name}.extends: there is no service {base_name} in {source.name}")
            return overrides
        resolved[name] = merge_values(apply_merge_tags(finalize_merge(base), overrides), overrides)
        return resolved[name]

    def _load_base_service(
        self,
        service_name: SourceText,
        path: str,
        environment: Mapping[str, str],
        extends_chain: tuple[tuple[str, str], ...],
    ) -> Value:
        """Load a service from another file, with its `extends` resolved and its paths made absolute."""
        source = self._open_file(path, service_name)
        if source is None:
            return None
        tree: Value = None
        for document in self._parse_documents(source, environment):
            tree = finalize_merge(merge_values(apply_merge_tags(tree, document), document))
        services = tree.get(SourceText("services")) if isinstance(tree, dict) else None
        if not isinstance(services, dict) or service_name not in services:
            self._record_error(service_name, f"extends: there is no service {service_name} in {path}")
            return None
        service = self._extend_service(service_name, services, source, environment, {}, extends_chain)
        moved = resolve_paths({SourceText("services"): {service_name: service}}, source.directory, environment)
        assert isinstance(moved, dict)
        moved_services = moved[SourceText("services")]
        return moved_services[service_name] if isinstance(moved_services, dict) else None


def _list_source_texts(value: Value) -> list[SourceText]:
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, SourceText) and item]


def _resolve_bare_variables(tree: Value, variables: Mapping[str, str], sources: VariableSources) -> Value:
    """Fill in an included file's valueless `environment` entries from that file's variables."""
    services = tree.get(SourceText("services")) if isinstance(tree, dict) else None
    if not isinstance(tree, dict) or not isinstance(services, dict):
        return tree
    resolved = {}
    for name, service in services.items():
        given = service.get(SourceText("environment")) if isinstance(service, dict) else None
        if isinstance(service, dict) and isinstance(given, list):
            sources.referenced.update(item for item in _list_source_texts(given) if item in variables)
            given = [
                item.replace_text(f"{item}={variables[item]}")
                if isinstance(item, SourceText) and item in variables
                else item
                for item in given
            ]
            service = {**service, SourceText("environment"): given}
        resolved[name] = service
    return {**tree, SourceText("services"): resolved}
