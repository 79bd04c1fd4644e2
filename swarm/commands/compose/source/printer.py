"""Prints a tree as a Compose file that swarm, Docker Compose and `docker stack` all interpret the same way."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import yaml

from swarm.commands.compose.source.coercion import coerce_like_compose
from swarm.commands.compose.source.files import PROJECT_NAME_VARIABLE
from swarm.commands.compose.source.merge import MAPPING_OR_LIST_KEYS
from swarm.commands.compose.source.text import SourceText, Value
from swarm.commands.compose.source.variables import map_string_values

if TYPE_CHECKING or not hasattr(yaml, "CSafeDumper"):
    from yaml import SafeDumper as _SafeDumper
else:  # libyaml writes a large file in a third of the time
    from yaml import CSafeDumper as _SafeDumper

STACK_NAME_PLACEHOLDER = "\0"
"""A placeholder for the stack name, which is not known until the printed file is deployed. No file can contain this
character.
"""

_NULL_TAG = "tag:yaml.org,2002:null"
_STRING_TAG = "tag:yaml.org,2002:str"
_YAML_BOOLEAN_WORDS = frozenset({"true", "false", "yes", "no", "on", "off", "y", "n"})
_UNQUOTED_KEYS = frozenset({
    "replicas", "parallelism", "max_failure_ratio", "max_attempts", "max_replicas_per_node", "retries", "disable", "target",
    "published", "privileged", "read_only", "stdin_open", "tty", "init", "nocopy", "external", "internal", "attachable", "soft",
    "hard", "value", "pids", "ulimits",
})  # fmt: skip
"""The keys whose numeric or boolean values are printed without quotes. `docker stack` rejects quoted values for these
keys, even if the value came from a variable.
"""
_NUMBER_OR_BOOLEAN_PATTERN = re.compile(r"\d+(\.\d+)?\Z|true\Z|false\Z")


def escape_variables(tree: Value) -> Value:
    """Return `tree` with its dollar signs doubled, so that they are not interpolated again."""
    return map_string_values(
        tree, lambda text: text.replace("$", "$$").replace(STACK_NAME_PLACEHOLDER, f"${{{PROJECT_NAME_VARIABLE}}}")
    )


def to_yaml(tree: Value) -> str:
    """Serialize a tree to YAML, keeping scalars as they were written. Add quotes to strings that other tools would
    misread as a number or a boolean.
    """
    return yaml.dump(_adjust_quotes(tree), Dumper=_VerbatimDumper, sort_keys=False, allow_unicode=True, width=100)


def _adjust_quotes(value: Value, key: str = "") -> Value:
    if isinstance(value, list):
        return [_adjust_quotes(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: _adjust_text_quotes(item, name, key) if isinstance(item, SourceText) else _adjust_quotes(item, name)
        for name, item in value.items()
    }


def _adjust_text_quotes(text: SourceText, key: str, section: str) -> SourceText:
    if section in MAPPING_OR_LIST_KEYS and (text.lower() in _YAML_BOOLEAN_WORDS or coerce_like_compose(text) != text):
        return SourceText(text, text.place, is_plain=False)
    if (
        (key in _UNQUOTED_KEYS or section in _UNQUOTED_KEYS)
        and section not in MAPPING_OR_LIST_KEYS
        and _NUMBER_OR_BOOLEAN_PATTERN.match(text)
    ):
        return SourceText(text, text.place)
    return text


class _VerbatimDumper(_SafeDumper):
    """A YAML dumper that writes each scalar as it was typed, without adding quotes."""

    def ignore_aliases(self, data: object) -> bool:
        """Disable aliases: a value that is used twice is written twice."""
        return True


def _represent_source_text(dumper: _VerbatimDumper, text: SourceText) -> yaml.Node:
    tag = _STRING_TAG
    if text.is_plain:
        tag = dumper.resolve(yaml.ScalarNode, str(text), (True, False))
    if tag == _NULL_TAG:  # The value came from a variable, so it is still a string.
        tag = _STRING_TAG
    needs_quotes = not text.is_plain and (coerce_like_compose(text) != text or text.lower() in _YAML_BOOLEAN_WORDS)
    return dumper.represent_scalar(tag, str(text), style="'" if needs_quotes else None)


_VerbatimDumper.add_representer(SourceText, _represent_source_text)
