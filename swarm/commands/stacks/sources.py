"""Reads the Compose files named on the command line, or those that Docker Compose would use by default."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import NoReturn

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import ExitCode, exit_with_usage_error
from swarm.commands.common.input import describe_read_error, read_at_most
from swarm.commands.compose.source.env_files import VariableSources, parse_env_file
from swarm.commands.compose.source.files import COMPOSE_FILE_VARIABLE as COMPOSE_FILE_VARIABLE
from swarm.commands.compose.source.files import ENVIRONMENT_FILE, ComposeFile
from swarm.commands.compose.source.paths import FileReader
from swarm.commands.compose.source.text import TOTAL_CHARACTERS_MAX, ComposeError, decode_compose_file
from swarm.commands.compose.stack import Stack, read_stack
from swarm.model.text import decode_text

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The files to look for in the current directory, in order, when none is named."""
OVERRIDE_FILES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
"""The override files. The first one that exists is merged into the default file."""
COMPOSE_SEPARATOR_VARIABLE = "COMPOSE_PATH_SEPARATOR"


def read_process_environment() -> dict[str, str]:
    """Return this process's variables. As in Docker Compose, `PWD` is set even if no shell started the command."""
    try:
        return {"PWD": os.getcwd(), **os.environ}
    except FileNotFoundError:  # The working directory was removed.
        return dict(os.environ)


def load_environment(
    env_files: Sequence[str], read: FileReader | None = None, sources: VariableSources | None = None
) -> dict[str, str]:
    """Return the process's environment plus the variables of these env files. As in Docker Compose, a later file
    overrides an earlier one, and the environment overrides all. Exit with a usage error if a file cannot be used.

    `read` replaces this machine's files. The variables that each file supplies are recorded in `sources`.
    """
    variables: dict[str, str] = {}
    unset: list[str] = []
    sources = sources or VariableSources()
    for path in env_files:
        try:
            text = decode_text((read or read_file)(path), "surrogateescape")
            values = parse_env_file(text, path, {**variables, **read_process_environment()}, unset.append)
        except (OSError, ValueError) as error:
            exit_with_usage_error(f"--env-file {path}: {describe_read_error(error)}")
        variables |= values
        sources.supplied[os.path.abspath(path)] = values.keys() - read_process_environment().keys()
    output.warn(f"variable {name} is not set; defaulting to an empty string" for name in dict.fromkeys(unset))
    return {**variables, **read_process_environment()}


def load_compose_files(files: Sequence[str], environment: Mapping[str, str] | None = None) -> list[ComposeFile]:
    """Read the Compose files. Exit with a usage error if one cannot be read.

    `environment` replaces the process's environment and `.env` as the source of `COMPOSE_FILE`.
    """
    sources = []
    for file in files or _find_default_files(_read_compose_settings(environment)):
        try:
            data = read_file(file)
            name, directory = ("standard input", Path.cwd()) if file == "-" else (file, Path(file).absolute().parent)
            sources.append(ComposeFile(name, decode_compose_file(data), str(directory), is_stdin=file == "-"))
        except (OSError, ValueError) as error:
            exit_with_usage_error(f"{file}: {describe_read_error(error)}")
    return sources


def are_files_named(files: Sequence[str], environment: Mapping[str, str] | None) -> bool:
    """Return True if the user has chosen the Compose files, with -f or with `COMPOSE_FILE`."""
    return bool(files or _read_compose_settings(environment).get(COMPOSE_FILE_VARIABLE))


def _read_compose_settings(environment: Mapping[str, str] | None) -> Mapping[str, str]:
    return {**_read_dotenv(), **read_process_environment()} if environment is None else environment


def read_file(path: str) -> bytes:
    """Read a user-specified file, up to a size limit. The limit is needed because a device file may never reach EOF."""
    return read_at_most(path, TOTAL_CHARACTERS_MAX)


def _find_default_files(variables: Mapping[str, str]) -> list[str]:
    """Return the files listed in `COMPOSE_FILE`. If that variable is not set, return the default Compose file and its
    override file. Print a note unless only the default file is used.
    """
    configured = variables.get(COMPOSE_FILE_VARIABLE, "")
    if configured:
        files = [file for file in configured.split(variables.get(COMPOSE_SEPARATOR_VARIABLE) or os.pathsep) if file]
    else:
        existing = [name for name in DEFAULT_FILES if Path(name).is_file()]
        files = [*existing[:1], *([name for name in OVERRIDE_FILES if Path(name).is_file()][:1] if existing else [])]
    if not files:
        exit_with_usage_error(
            "there is no compose.yaml in the current directory: specify a Compose file with -f FILE, or - for standard input"
        )
    if configured or len(files) > 1:
        output.note(f"note: reading {' and '.join(files)}; use -f FILE to choose other files")
    return files


def _read_dotenv() -> dict[str, str]:
    """Return the variables in `.env`. Errors in it are reported later, when the Compose files are interpolated."""
    try:
        text = decode_text(read_file(ENVIRONMENT_FILE), "surrogateescape")
        return parse_env_file(text, ENVIRONMENT_FILE, read_process_environment(), lambda name: None)
    except (OSError, ValueError):
        return {}


def exit_with_compose_errors(error: ComposeError) -> NoReturn:
    """Print all errors in the files and exit. Nothing has been sent to the cluster at this point."""
    output.warn(error.warnings)
    for problem in error.problems:
        output.note(f"error: {problem}")
    raise SystemExit(int(ExitCode.USAGE))


def parse_stack(name: str, files: Sequence[ComposeFile], environment: Mapping[str, str] | None) -> Stack:
    """Return the stack that the files describe, without printing anything. Raises `ComposeError`."""
    variables = environment or read_process_environment()
    return read_stack(name, files, variables, read_file, reads_dotenv=environment is None)


def load_stack(name: str, files: Sequence[ComposeFile], environment: Mapping[str, str] | None) -> Stack:
    try:
        stack = parse_stack(name, files, environment)
    except ComposeError as error:
        exit_with_compose_errors(error)
    output.warn(stack.warnings)
    return stack


@frozen
class Project:
    """The files of a deploy, and the stack that they describe."""

    sources: Sequence[ComposeFile]
    environment: Mapping[str, str] | None
    """The variables, if env files replace `.env`."""
    stack: Stack
    variables: VariableSources
    read_again: Callable[[Mapping[str, str]], Stack]
    """A function that reads the files again with additional variables. It raises `ComposeError`."""

    @property
    def directory(self) -> str:
        return self.sources[0].directory

    @property
    def absent_variables(self) -> set[str]:
        """The variables that the files refer to, and that are not set."""
        return self.variables.list_absent(self.environment or read_process_environment())


def load_project(name: str, files: Sequence[str], env_files: Sequence[str], named: Collection[str] = ()) -> Project:
    """Read the files of a deploy, and print their warnings. Exit with a usage error if they have errors.

    `named` are the services that the user has selected.
    """
    noted = VariableSources()
    environment = load_environment(env_files, sources=noted) if env_files else None
    sources = load_compose_files(files, environment)
    read = cache(read_file)  # a pipe cannot be read twice

    def read_with(additional: Mapping[str, str], variables: VariableSources | None = None) -> Stack:
        values, reads_dotenv = {**(environment or read_process_environment()), **additional}, environment is None
        return read_stack(name, sources, values, read, reads_dotenv=reads_dotenv, named=named, variables=variables)

    try:
        stack = read_with({}, noted)
    except ComposeError as error:
        exit_with_compose_errors(error)
    output.warn(stack.warnings)
    supplied = noted.supplied.values()
    if not files and (not supplied or any(COMPOSE_FILE_VARIABLE in names for names in supplied)):
        noted.referenced.add(COMPOSE_FILE_VARIABLE)
    return Project(sources, environment, stack, noted, read_with)
