"""Reads Compose files as one tree, with variables replaced and later files on top. Pure.

Files that are included or extended are merged in. Files are read through a function that the caller passes. All
problems are collected and reported together.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from posixpath import dirname, join

from attrs import field, frozen

from swarm.commands.common.input import why_unreadable
from swarm.commands.compose.source.env_files import file_variables
from swarm.commands.compose.source.merge import cleared, merged, settled
from swarm.commands.compose.source.paths import Read, absolute, rooted
from swarm.commands.compose.source.syntax import documents
from swarm.commands.compose.source.text import ComposeError, Text, Value, place_of
from swarm.commands.compose.source.variables import all_expanded

ENVIRONMENT_FILE = ".env"
"""Its place is beside the first Compose file; variables that are set where the command is typed win."""
PROJECT_NAME = "COMPOSE_PROJECT_NAME"
"""The variable that holds the stack's name."""
FILES_MAX = 200
"""Most files that may be included and extended, each counted as often as it is named."""

_SECTIONS = ("services", "networks", "volumes", "secrets", "configs")


@frozen
class ComposeFile:
    """A Compose file: its name in errors, its text, and the directory where its relative paths start."""

    name: str
    text: str
    directory: str


def read_files(
    name: str, sources: Sequence[ComposeFile], environment: Mapping[str, str], read: Read
) -> tuple[Value, Mapping[str, str], list[str]]:
    """The files as one tree for the stack `name`, the variables, and warnings. Raises `ComposeError`."""
    problems: list[str] = []
    unset: dict[str, None] = {}
    reading = _Reading(read, problems, unset)
    environment = {**environment, PROJECT_NAME: name}
    environment = reading.with_file(environment, join(sources[0].directory, ENVIRONMENT_FILE), is_required=False)
    tree: Value = None
    for source in sources:
        tree = reading.put_over(tree, source, environment, ())
    warnings = [f"variable {name} is not set; it counts as empty (for a dollar sign, write $$)" for name in unset]
    if problems:
        raise ComposeError(problems, warnings)
    return tree, environment, warnings


@frozen
class _Reading:
    """What all files that belong together share."""

    read: Read
    problems: list[str]
    unset: dict[str, None]
    """Variables without a value, in the order in which they were found."""
    _opened: list[str] = field(factory=list)

    def with_file(self, environment: Mapping[str, str], path: str, is_required: bool = True) -> Mapping[str, str]:
        """The variables with those that a file adds; variables that are already set stay."""
        try:
            text = self.read(path).decode(errors="surrogateescape")
            return {**file_variables(text, path, environment, self._tell_unset), **environment}
        except (FileNotFoundError, IsADirectoryError) as error:
            if is_required:
                self.problems.append(f"{path} cannot be read: {error.strerror}")
        except (OSError, ValueError) as error:
            self.problems.append(f"{path} cannot be used: {why_unreadable(error)}")
        return environment

    def put_over(
        self, tree: Value, source: ComposeFile, environment: Mapping[str, str], within: tuple[str, ...]
    ) -> Value:
        """`tree` with a file's documents put over it; `within` has the files that include this one."""
        for document in self._documents(source, environment):
            document = self._with_included(document, source, environment, within)
            document = self._with_extended(document, source, environment)
            tree = settled(merged(cleared(tree, document), document))
        return tree

    def _documents(self, source: ComposeFile, environment: Mapping[str, str]) -> list[Value]:
        try:
            found = documents(source.text, source.name)
        except ComposeError as error:
            self.problems.extend(error.problems)
            return []
        return [all_expanded(document, environment, self._tell_unset, self.problems) for document in found]

    def _tell_unset(self, name: str) -> None:
        self.unset.setdefault(name)

    def _source(self, path: str, named: Value) -> ComposeFile | None:
        """The file that `named` refers to; None, with a problem recorded, when it cannot be read."""
        self._opened.append(path)
        try:
            if len(self._opened) > FILES_MAX:
                raise ValueError(f"more than {FILES_MAX} files are included or extended")
            return ComposeFile(path, self.read(path).decode(), dirname(path))
        except (OSError, ValueError) as error:
            self._refuse(named, f"{path} cannot be read: {why_unreadable(error)}")
            return None

    def _refuse(self, value: Value, why: str) -> None:
        self.problems.append(f"{place_of(value)}: {why}")

    # --- include ---------------------------------------------------------------------------------------------------
    def _with_included(
        self, tree: Value, source: ComposeFile, environment: Mapping[str, str], within: tuple[str, ...]
    ) -> Value:
        """The tree put over everything that it includes."""
        if not isinstance(tree, dict) or Text("include") not in tree:
            return tree
        included = tree[Text("include")]
        tree = {key: value for key, value in tree.items() if key != "include"}
        for item in included if isinstance(included, list) else [included]:
            entry = item if isinstance(item, dict) else {Text("path"): item}
            paths = [absolute(path, source.directory, environment) for path in _texts(entry.get(Text("path")))]
            if not paths or set(entry) - {"path", "project_directory", "env_file"}:
                self._refuse(included, "include: write a path, or path, project_directory and env_file")
                continue
            if paths[0] in within:
                self._refuse(item, f"include: {paths[0]} includes itself")
                continue
            found = self._included(entry, paths, source, environment, (*within, paths[0]))
            sections = (
                {key: value for key, value in found.items() if key in _SECTIONS} if isinstance(found, dict) else None
            )
            tree = merged(cleared(sections, tree), tree)
        return tree

    def _included(
        self,
        entry: Mapping[Text, Value],
        paths: Sequence[str],
        source: ComposeFile,
        environment: Mapping[str, str],
        within: tuple[str, ...],
    ) -> Value:
        """Files that have a directory and variables of their own as one tree with absolute paths."""
        named = _texts(entry.get(Text("project_directory")))
        directory = absolute(named[0], source.directory, environment) if named else dirname(paths[0])
        variables = environment
        for file in _texts(entry.get(Text("env_file"))):
            if file != "/dev/null":
                variables = self.with_file(variables, absolute(file, source.directory, environment))
        if not entry.get(Text("env_file")):
            variables = self.with_file(variables, join(directory, ENVIRONMENT_FILE), is_required=False)
        tree: Value = None
        for path in paths:
            found = self._source(path, entry.get(Text("path")))
            if found is not None:
                tree = self.put_over(tree, ComposeFile(path, found.text, directory), variables, within)
        return _with_values(rooted(tree, directory, environment), variables)

    # --- extends ---------------------------------------------------------------------------------------------------
    def _with_extended(self, tree: Value, source: ComposeFile, environment: Mapping[str, str]) -> Value:
        """The tree with each service put over the one that it extends."""
        services = tree.get(Text("services")) if isinstance(tree, dict) else None
        if not isinstance(tree, dict) or not isinstance(services, dict):
            return tree
        done: dict[str, Value] = {}
        found = {name: self._extended(name, services, source, environment, done, ()) for name in services}
        return {**tree, Text("services"): found}

    def _extended(
        self,
        name: str,
        services: Mapping[Text, Value],
        source: ComposeFile,
        environment: Mapping[str, str],
        done: dict[str, Value],
        within: tuple[tuple[str, str], ...],
    ) -> Value:
        """A service of `source` put over the one that it extends; `within` has the services that extend it, by file."""
        service = services[Text(name)]
        if name in done:
            return done[name]
        if not isinstance(service, dict) or service.get(Text("extends")) is None:
            return service
        extends = service[Text("extends")]
        own = {key: value for key, value in service.items() if key != "extends"}
        entry = extends if isinstance(extends, dict) else {Text("service"): extends}
        wanted, file = entry.get(Text("service")), entry.get(Text("file"))
        if not isinstance(wanted, Text) or not isinstance(file, Text | None) or set(entry) - {"service", "file"}:
            self._refuse(extends, f"services.{name}.extends: write the service's name, or service and file")
            return own
        if (source.name, name) in within:
            self._refuse(extends, f"services.{name}.extends: it extends itself")
            return own
        within = (*within, (source.name, name))
        if file:
            base = self._from_file(wanted, absolute(file, source.directory, environment), environment, within)
        elif wanted in services:
            base = self._extended(wanted, services, source, environment, done, within)
        else:
            self._refuse(extends, f"services.{name}.extends: there is no service {wanted} in {source.name}")
            return own
        done[name] = merged(cleared(settled(base), own), own)
        return done[name]

    def _from_file(
        self, wanted: Text, path: str, environment: Mapping[str, str], within: tuple[tuple[str, str], ...]
    ) -> Value:
        """A service of another file with everything that it extends, its paths absolute."""
        source = self._source(path, wanted)
        if source is None:
            return None
        tree: Value = None
        for document in self._documents(source, environment):
            tree = settled(merged(cleared(tree, document), document))
        services = tree.get(Text("services")) if isinstance(tree, dict) else None
        if not isinstance(services, dict) or wanted not in services:
            self._refuse(wanted, f"extends: there is no service {wanted} in {path}")
            return None
        service = self._extended(wanted, services, source, environment, {}, within)
        moved = rooted({Text("services"): {wanted: service}}, source.directory, environment)
        assert isinstance(moved, dict)
        found = moved[Text("services")]
        return found[wanted] if isinstance(found, dict) else None


def _texts(value: Value) -> list[Text]:
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, Text) and item]


def _with_values(tree: Value, variables: Mapping[str, str]) -> Value:
    """The tree of an included file, where a name alone in `environment` takes its value from the file's variables."""
    services = tree.get(Text("services")) if isinstance(tree, dict) else None
    if not isinstance(tree, dict) or not isinstance(services, dict):
        return tree
    found = {}
    for name, service in services.items():
        given = service.get(Text("environment")) if isinstance(service, dict) else None
        if isinstance(service, dict) and isinstance(given, list):
            given = [
                item.replaced(f"{item}={variables[item]}") if isinstance(item, Text) and item in variables else item
                for item in given
            ]
            service = {**service, Text("environment"): given}
        found[name] = service
    return {**tree, Text("services"): found}
