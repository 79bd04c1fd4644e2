"""Prints a tree as a Compose file that swarm, Docker Compose and `docker stack` read in the same way. Pure."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import yaml

from swarm.commands.compose.source.coercion import elsewhere
from swarm.commands.compose.source.files import PROJECT_NAME
from swarm.commands.compose.source.merge import PAIRS
from swarm.commands.compose.source.text import Text, Value
from swarm.commands.compose.source.variables import each

if TYPE_CHECKING or not hasattr(yaml, "CSafeDumper"):
    from yaml import SafeDumper as _SafeDumper
else:  # libyaml writes a large file in a third of the time
    from yaml import CSafeDumper as _SafeDumper

PROJECT = "\0"
"""Stands for the stack's name in a printed tree: the stack is named when the file is deployed. No file can contain
it."""

_NULL = "tag:yaml.org,2002:null"
_TEXT = "tag:yaml.org,2002:str"
_SWITCHES = frozenset({"true", "false", "yes", "no", "on", "off", "y", "n"})
_TYPED = frozenset({
    "replicas", "parallelism", "max_failure_ratio", "max_attempts", "max_replicas_per_node", "retries", "disable", "target",
    "published", "privileged", "read_only", "stdin_open", "tty", "init", "nocopy", "external", "internal", "attachable", "soft",
    "hard", "value", "pids", "ulimits",
})  # fmt: skip
"""Keys of numbers and switches. `docker stack` accepts no quotes there, even if the value came from a variable."""
_NUMBER_OR_SWITCH = re.compile(r"\d+(\.\d+)?\Z|true\Z|false\Z")


def as_file(tree: Value) -> Value:
    """The tree with its dollar signs doubled, since they no longer begin variables."""
    return each(tree, lambda text: text.replace("$", "$$").replace(PROJECT, f"${{{PROJECT_NAME}}}"))


def to_yaml(tree: Value) -> str:
    """The text of a tree: as typed, with quotes where others would read a number or a switch."""
    return yaml.dump(_quoted(tree), Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=100)


def _quoted(value: Value, key: str = "") -> Value:
    if isinstance(value, list):
        return [_quoted(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: _quoted_text(item, name, key) if isinstance(item, Text) else _quoted(item, name)
        for name, item in value.items()
    }


def _quoted_text(text: Text, key: str, section: str) -> Text:
    if section in PAIRS and (text.lower() in _SWITCHES or elsewhere(text) != text):
        return Text(text, text.place, is_plain=False)
    if (key in _TYPED or section in _TYPED) and section not in PAIRS and _NUMBER_OR_SWITCH.match(text):
        return Text(text, text.place)
    return text


class _Dumper(_SafeDumper):
    """Writes every text as it was typed: without quotes where there were none."""

    def ignore_aliases(self, data: object) -> bool:
        """Write a value twice that was typed once and used twice."""
        return True


def _represent(dumper: _Dumper, text: Text) -> yaml.Node:
    tag = _TEXT
    if text.is_plain:
        tag = dumper.resolve(yaml.ScalarNode, str(text), (True, False))  # type: ignore[no-untyped-call]  # not in its stubs
    if tag == _NULL:  # from a variable: it is still a text
        tag = _TEXT
    needs_quotes = not text.is_plain and (elsewhere(text) != text or text.lower() in _SWITCHES)
    return dumper.represent_scalar(tag, str(text), style="'" if needs_quotes else None)


_Dumper.add_representer(Text, _represent)
