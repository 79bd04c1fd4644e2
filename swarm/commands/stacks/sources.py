"""Reads the Compose files: the named ones, or those that Docker Compose uses by default."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from swarm.commands.common import output
from swarm.commands.common.context import usage
from swarm.commands.common.input import read_at_most, why_unreadable
from swarm.commands.compose.source.env_files import file_variables
from swarm.commands.compose.source.files import ENVIRONMENT_FILE, ComposeFile
from swarm.commands.compose.source.text import CHARACTERS_MAX

USUAL_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""Searched in the current directory, in this order, when no file is named."""
OVERRIDES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
"""The first of these that exists is merged into the usual file."""
FILES = "COMPOSE_FILE"
"""The variable that names other files. It may also be set in `.env`."""
SEPARATOR = "COMPOSE_PATH_SEPARATOR"


def sources(files: Sequence[str]) -> list[ComposeFile]:
    """The files with their texts. Ends the command if one cannot be read."""
    found = []
    for file in files or _not_named():
        try:
            data = read(file)
            name, directory = ("standard input", Path.cwd()) if file == "-" else (file, Path(file).absolute().parent)
            found.append(ComposeFile(name, data.decode(), str(directory)))
        except (OSError, ValueError) as error:
            usage(f"{file}: {why_unreadable(error)}")
    return found


def read(path: str) -> bytes:
    """The content of a file that the user named, up to a limit, since devices have no end."""
    return read_at_most(path, CHARACTERS_MAX)


def _not_named() -> list[str]:
    """The files that `COMPOSE_FILE` names, or the usual file with its override. Shows a note unless it is the usual
    file alone."""
    variables = {**_environment_file(), **os.environ}
    named = variables.get(FILES, "")
    if named:
        found = [file for file in named.split(variables.get(SEPARATOR) or os.pathsep) if file]
    else:
        there = [name for name in USUAL_FILES if Path(name).is_file()]
        found = [*there[:1], *([name for name in OVERRIDES if Path(name).is_file()][:1] if there else [])]
    if not found:
        usage("there is no compose.yaml here: name a Compose file with -f FILE, or - for standard input")
    if named or len(found) > 1:
        output.note(f"note: {' and '.join(found)} {'is' if len(found) == 1 else 'are'} read; -f FILE names others")
    return found


def _environment_file() -> dict[str, str]:
    """The variables in `.env`. Errors in it are reported later, when the variables in the Compose files are
    replaced."""
    try:
        text = read(ENVIRONMENT_FILE).decode(errors="surrogateescape")
        return file_variables(text, ENVIRONMENT_FILE, os.environ, lambda name: None)
    except (OSError, ValueError):
        return {}
