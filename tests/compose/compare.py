"""Whether swarm reads a Compose file as Docker Compose does.

`docker compose config` gives back a file that says everything at length. Read again, it must describe the same stack as the file
that it came from: then variables, spellings, merging and env files have been understood alike.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

import attrs
from attrs import evolve, frozen

from swarm.commands.compose.source.coercion import elsewhere
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack, read_stack
from swarm.model.specs import FileUse, Mount
from tests.compose.draw import DIRECTORY, ENVIRONMENT, Case

NAME = "shop"


@frozen
class Difference:
    """One that is meant."""

    about: str
    """As `docs/compose.md` has it."""
    ours: str = "(?!)"
    """Matches why swarm refuses a file that Docker Compose reads."""
    theirs: str = "(?!)"
    """Matches why Docker Compose refuses a file that swarm reads."""


NUMBERS = Difference(
    "`1.10`, `022` and `True` without quotes stay so, with a warning. Docker Compose makes `1.1`, `18` and `true` of them"
)
DIFFERENCES = (
    NUMBERS,
    Difference(
        "`stop_signal: 9` and other values of a wrong type are read where they can mean one thing only",
        theirs="must be a",
    ),
    Difference("`pids_limit` beside other `deploy.resources.limits` is read", theirs="can't set distinct values"),
    Difference("If two tmpfs have the same target, the later one counts", theirs="already mounted as"),
    Difference(
        "A file whose services all belong to profiles is refused when none of these is asked for",
        ours="there is no service in it, but",
    ),
    Difference("A line of an env file that sets a variable without a name is refused", ours="env:.* is not NAME=VALUE"),
    Difference("An unknown option of a volume is refused, not ignored", ours="option .* is not supported here"),
)
"""All that are meant; whatever else differs is a fault."""


def ours(case: Case) -> Stack | ComposeError:
    """What swarm reads."""
    sources = [ComposeFile(name, case.files[name], DIRECTORY) for name in case.named]

    def read(path: str) -> bytes:
        name = path.removeprefix(f"{DIRECTORY}/")
        if name not in case.files:
            raise FileNotFoundError(2, "No such file or directory", path)
        return case.files[name].encode()

    try:
        return read_stack(NAME, sources, ENVIRONMENT, read)
    except ComposeError as error:
        return error


def told(case: Case, answer: Mapping[str, Any]) -> tuple[str, Difference | None]:
    """How the two differ, empty when they do not, and whether that is meant. `answer` has a `model`, or an `error`."""
    found = ours(case)
    if "error" in answer:
        if isinstance(found, ComposeError):
            return "", None
        text = f"only Docker Compose refuses it: {answer['error']}"
        return text, next((it for it in DIFFERENCES if re.search(it.theirs, answer["error"])), None)
    if isinstance(found, ComposeError):
        meant = [next((it for it in DIFFERENCES if re.search(it.ours, problem)), None) for problem in found.problems]
        return f"only swarm refuses it: {found.problems[0]}", meant[0] if None not in meant else None
    again = ours(
        Case({**case.files, "answer": json.dumps(answer["model"], ensure_ascii=False), ".env": ""}, ("answer",))
    )
    if isinstance(again, ComposeError):
        return f"the answer cannot be read: {again.problems[0]}", None
    one, other = dict(_leaves(found)), dict(_leaves(again))
    lines = {
        at: (one.get(at), other.get(at)) for at in sorted(one.keys() | other.keys()) if one.get(at) != other.get(at)
    }
    text = "\n".join(f"{at}: swarm {mine!r}, Docker Compose {theirs!r}" for at, (mine, theirs) in lines.items())
    return text, NUMBERS if lines and all(_is_number(*pair) for pair in lines.values()) else None


def _is_number(mine: object, theirs: object) -> bool:
    return isinstance(mine, str) and mine != theirs and elsewhere(mine) in (theirs, "a date with its time")


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, object]]:
    """Everything that a stack consists of, by its path; lists without an order are sorted."""
    if isinstance(value, Stack):
        used = {use.name for service in value.services for use in service.task.files}
        value = evolve(value, warnings=(), left_out=(), needs=(), files=[it for it in value.files if it.name in used])
    if isinstance(value, FileUse):
        value = evolve(value, target=value.container_path)
    if isinstance(value, Mount):
        value = evolve(value, target=value.target.rstrip("/") or "/")
    if attrs.has(type(value)):
        for field in attrs.fields(type(value)):
            yield from _leaves(getattr(value, field.name), f"{path}.{field.name}")
    elif path.endswith(".env"):
        for entry in value:
            name, equals, text = entry.partition("=")
            yield f"{path}[{name}]", text if equals else None
    elif isinstance(value, dict):
        yield path, len(value)
        for key, item in value.items():
            yield from _leaves(item, f"{path}[{key}]")
    elif isinstance(value, list | tuple):
        yield path, len(value)
        is_ordered = path.endswith((".command", ".args", ".test"))
        for at, item in enumerate(value if is_ordered else sorted(value, key=repr)):
            yield from _leaves(item, f"{path}[{getattr(item, 'name', at)}]")
    else:
        yield path, value
