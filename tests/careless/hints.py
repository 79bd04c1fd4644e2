"""Finds the advice in a command's output that is about keeping or moving data. Pure.

A hint is a clause with commands or settings in backquotes. The careless operator applies it as written, and adds only
what its prose asks for. It never names data for deletion, so a clause that says it gives data up is no hint.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from attrs import evolve, frozen

from tests.careless.stack_file import StackFile, Storage

NEW_VOLUME = "rescued"
"""The operator's choice for the placeholder NAME of a volume."""
_GIVES_UP = re.compile(
    r"\bgives? .*\bup\b|empty|without (the|that|these|its)|outdated|discard|delete|prune|--yes|--force"
)
_CONCERNS_DATA = re.compile(r"\b(keep|copy|move|include|upgrade|data|database)\b")
_PLACEHOLDER = re.compile(r"\b(NAME|NODE|DIRECTORY|FILE|TARGET|USER)\b")
_COMMAND = re.compile(r"(sudo tar|tar|\(set -C; swarm|swarm) .*")
_COPY_COMMAND = re.compile(r"volume import |pg_dumpall ")
_DATA_COMMAND = re.compile(
    r"swarm (volume (import|move|promote|restore|update)|svc (update|scale|rollback)|stack rollback) "
)


@frozen
class Hint:
    """What a clause tells the operator to do: stop the database or its clients, run commands, and then deploy a file."""

    text: str
    file: StackFile
    commands: tuple[str, ...] = ()

    @property
    def stops_first(self) -> bool:
        return bool(re.search(r"\bstop (the service\b|whatever)|\bscale the service to 0", self.text))

    @property
    def stops_clients(self) -> bool:
        return "stop the services that write" in self.text

    @property
    def copies_data(self) -> bool:
        return any(map(_COPY_COMMAND.search, self.commands))


def list_hints(output: str, file: StackFile) -> list[Hint]:
    """Return the hints that can be applied to `file`. They are alternatives."""
    clauses = [it for line in output.splitlines() for it in _split(line, "; (?!then )") if not _GIVES_UP.search(it)]
    return [hint for clause in clauses for option in _list_options(clause) if (hint := _parse(option, file))]


def _split(text: str, separator: str) -> list[str]:
    """Split a text at each separator that is not in backquotes."""
    return re.split(f"{separator}(?=(?:[^`]*`[^`]*`)*[^`]*$)", text)


def _list_options(clause: str) -> Iterator[str]:
    first, *others = _split(clause, ", or ")
    purpose = match[0] if (match := re.match(r"to [^,`]*, ", first)) else ""
    for option in (first, *(purpose + other for other in others)):
        yield option
        # `x-paths: {./data: files}` or `volume`
        if match := re.search(r"(`x-paths: \{[^:]*: )\w+\}` or `(\w+)`", option):
            yield option.replace(match[0], f"{match[1]}{match[2]}}}`")


def _parse(text: str, file: StackFile) -> Hint | None:
    edited, commands = file, list[str]()
    for quoted in re.findall(r"`([^`]*)`", re.sub(r"set `([\w-]+)` to (/[^\s,]+)", r"set `\1=\2`", text)):
        if not _COMMAND.fullmatch(quoted):
            edited = _apply_setting(quoted, edited)
            continue
        if "volume import NAME" in quoted:
            edited = evolve(edited, storage=Storage.NAMED, volume=NEW_VOLUME, given_volume_name="")
            quoted = quoted.replace("NAME", edited.volume_name)
        if match := re.search(r"--mount-add source=\w+,target=(\S+)", quoted):  # the file is to get the same mount
            storage = Storage.NAMED if match[1] == file.database.directory else Storage.NESTED
            edited = evolve(edited, storage=storage, volume=NEW_VOLUME)
        commands.append(quoted.removeprefix("sudo "))
    is_about_data = _CONCERNS_DATA.search(text) and any(map(_DATA_COMMAND.search, commands))
    if any(map(_PLACEHOLDER.search, commands)) or not (is_about_data or edited != file):
        return None
    return Hint(text, edited, tuple(commands))


def _apply_setting(setting: str, file: StackFile) -> StackFile:
    """Return the file with a setting, if the setting concerns the database's storage."""
    # Shipped files are read-only, so `files` is no way to keep a database.
    if match := re.fullmatch(rf"x-paths: \{{\./{file.volume}: (volume|bind)\}}", setting):
        return evolve(file, path_kind=match[1])
    if match := re.fullmatch(rf"name: (\S+)|x-paths: \{{\./{file.volume}: \{{name: (\S+)\}}\}}", setting):
        has_volume = file.storage in (Storage.NAMED, Storage.NESTED, Storage.PATH)
        return evolve(file, given_volume_name=match[1] or match[2]) if has_volume else file
    names = "|".join(filter(None, (file.database.variable, file.database.option)))
    if match := re.fullmatch(rf"({names})(?:=|: | )(/\S+)", setting):
        return evolve(file, location=match[2], prefers_option=match[1] == file.database.option)
    return file
