"""Parses YAML into Compose trees, enforcing size limits while parsing.

Scalars are kept as written, including `yes`, `1.10` and `22:22`, which YAML 1.1 would read as True, 1.1 and 1342. Every
string records its line. The parser is libyaml; `dialect.py` covers the syntax that only Docker Compose's parser
accepts.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterator
from typing import NoReturn

import yaml

from swarm.classes import frozen
from swarm.commands.compose.source import dialect
from swarm.commands.compose.source.text import (
    TOO_LARGE_MESSAGE,
    TOTAL_CHARACTERS_MAX,
    ComposeError,
    MergeTag,
    SourceText,
    Value,
)

NESTING_DEPTH_MAX = 40
VALUES_PER_FILE_MAX = 100_000
"""The maximum number of values in a YAML file after aliases are expanded. Without a limit, nine lines of aliases could
expand to a billion values.
"""
REPARSED_CHARACTERS_MAX = 1 << 25
"""The maximum total length of the repeated parses of a file, one for each construct that `dialect.py` rewrites."""

_YAML_LOADER_CLASS: type[yaml.SafeLoader] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The YAML loader. Falls back to the pure-Python parser, about 30 times slower, if PyYAML was built without libyaml."""
_STANDARD_TAG_PREFIX = "tag:yaml.org,2002:"
_YAML_NULL_WORDS = frozenset({"", "~", "null", "Null", "NULL"})
_YAML_MERGE_KEY = "<<"
_BACKUP_KEY = "x-backup"
_BACKUP_COMMA_KEYS = ("keep", "schedule", "verify")
"""The keys of `x-backup` whose values may contain commas."""


def parse_documents(text: str, file: str) -> list[Value]:
    """Parse a file into one tree per YAML document. Raises `ComposeError` with the line of a syntax error."""
    text = dialect.hide_control_characters(text.removeprefix("\ufeff"))
    remaining = REPARSED_CHARACTERS_MAX
    while True:
        try:
            return list(_TreeBuilder(text, file).read_documents())
        except yaml.MarkedYAMLError as error:
            remaining -= len(text)
            rewritten = dialect.rewrite_rejected_syntax(text, error) if remaining > 0 else None
            if rewritten is None:
                line, reason = dialect.explain_syntax_error(text, error)
                raise ComposeError([f"{file}{f':{line}' if line else ''}: invalid YAML: {reason}"]) from None
            text = rewritten
        except yaml.YAMLError as error:
            raise ComposeError([f"{file}: invalid YAML: {' '.join(str(error).split())}"]) from None


def _is_merge_key(event: yaml.Event) -> bool:
    """Return True for `<<` without quotes, and for `!!merge <<`, which is how yq writes it."""
    return (
        isinstance(event, yaml.ScalarEvent)
        and event.value == _YAML_MERGE_KEY
        and (event.implicit[0] or event.tag == f"{_STANDARD_TAG_PREFIX}merge")
    )


def _rejoin_comma_values(settings: dict[SourceText, Value]) -> dict[SourceText, Value]:
    """Return the settings of `x-backup`, after rejoining the values that YAML has split at commas.

    In flow style, `{keep: 7d,4w,6m}` is `keep: 7d` followed by the keys `4w` and `6m` without values. These fragments
    must be rejoined before mappings are merged, or they would remain after another mapping has overridden `keep`.
    """
    joined: dict[SourceText, Value] = {}
    for key, value in settings.items():
        previous_key = next(reversed(joined), SourceText(""))
        previous = joined.get(previous_key)
        is_fragment = value is None and key not in ("to", *_BACKUP_COMMA_KEYS) and previous_key in _BACKUP_COMMA_KEYS
        if is_fragment and isinstance(previous, SourceText):
            joined[previous_key] = previous.replace_text(f"{previous},{key}")
        else:
            joined[key] = value
    return joined


@frozen
class _AnchoredValue:
    """A YAML value that has an anchor, together with the size and depth that each alias of the value counts toward the
    limits.
    """

    value: Value
    values: int
    characters: int
    height: int


class _TreeBuilder:
    """Builds values from the parser's events. A value's `!reset` or `!override` tag is stored on its key."""

    def __init__(self, text: str, file: str) -> None:
        self._file = file
        self._events: Iterator[yaml.Event] = yaml.parse(text, Loader=_YAML_LOADER_CLASS)
        self._anchors: dict[str, _AnchoredValue] = {}
        self._values = 0
        self._characters = 0
        self._deepest = 0

    def read_documents(self) -> Iterator[Value]:
        for event in self._events:
            if isinstance(event, yaml.DocumentStartEvent):
                # As in Docker Compose, the anchors of earlier documents stay defined.
                yield self._read_value(next(self._events), 0)[0]

    def _read_value(self, event: yaml.Event, depth: int) -> tuple[Value, MergeTag]:
        """Read the value that starts with `event`, and return it with its merge tag."""
        self._values += 1
        if self._values > VALUES_PER_FILE_MAX:
            self._raise_compose_error(
                event, f"{TOO_LARGE_MESSAGE}: at most {VALUES_PER_FILE_MAX} values are allowed, aliases included"
            )
        if isinstance(event, yaml.AliasEvent):
            return self._resolve_alias(event, depth), MergeTag.NONE
        assert isinstance(event, yaml.NodeEvent), "a value must start with a node event"
        # every node event except an alias has a tag
        tag = self._read_tag(event) if event.tag else MergeTag.NONE  # type: ignore[attr-defined]
        if event.anchor is None:
            return self._read_content(event, depth), tag
        # Measure the anchored value, so that each alias of it can be charged without walking it again.
        values, characters, deepest = self._values, self._characters, self._deepest
        self._deepest = depth
        value = self._read_content(event, depth)
        if isinstance(value, dict) and "to" in value:  # backup settings that several volumes share
            value = _rejoin_comma_values(value)
        self._anchors[event.anchor] = _AnchoredValue(
            value, self._values - values, self._characters - characters, self._deepest - depth
        )
        self._deepest = max(self._deepest, deepest)
        return value, tag

    def _resolve_alias(self, event: yaml.AliasEvent, depth: int) -> Value:
        anchored = self._anchors.get(event.anchor or "")
        if anchored is None:
            name = dialect.restore_anchor_name(event.anchor or "")
            self._raise_compose_error(event, f"the anchor &{name} is not defined before this alias")
        self._values += anchored.values
        self._count_characters(event, anchored.characters)
        self._check_depth(event, depth + anchored.height)
        return anchored.value

    def _read_content(self, event: yaml.NodeEvent, depth: int) -> Value:
        if isinstance(event, yaml.ScalarEvent):
            return self._read_scalar(event)
        self._check_depth(event, depth)
        return self._read_sequence(depth) if isinstance(event, yaml.SequenceStartEvent) else self._read_mapping(depth)

    def _read_tag(self, event: yaml.NodeEvent) -> MergeTag:
        tag: str = event.tag  # type: ignore[attr-defined]  # every node event except an alias has a tag
        if tag in (MergeTag.RESET, MergeTag.OVERRIDE):
            return MergeTag(tag)
        if tag != "!" and not tag.startswith(_STANDARD_TAG_PREFIX):
            self._raise_compose_error(event, f"the tag {tag} is not supported")
        return MergeTag.NONE

    def _read_scalar(self, event: yaml.ScalarEvent) -> SourceText | None:
        is_plain = event.implicit[0] and event.tag is None
        if (is_plain and event.value in _YAML_NULL_WORDS) or event.tag == f"{_STANDARD_TAG_PREFIX}null":
            return None
        return self._make_text(event, is_plain)

    def _make_text(self, event: yaml.ScalarEvent, is_plain: bool = True) -> SourceText:
        self._count_characters(event, len(event.value))
        text = dialect.restore_control_characters(event.value)
        if event.tag == f"{_STANDARD_TAG_PREFIX}binary":
            try:
                text = b64decode("".join(text.split()), validate=True).decode()
            except ValueError:
                self._raise_compose_error(event, "a !!binary value must be UTF-8 text in base64")
        return SourceText(text, self._format_location(event), is_plain)

    def _read_key(self, event: yaml.Event, depth: int) -> SourceText:
        """Read a key, which may be an alias or have an anchor. The result is a new object, so it can be given a tag."""
        if isinstance(event, yaml.ScalarEvent) and event.anchor is None:
            return self._make_text(event)
        key = self._read_value(event, depth)[0] if isinstance(event, yaml.ScalarEvent | yaml.AliasEvent) else None
        if not isinstance(key, SourceText):
            self._raise_compose_error(event, "a key must be a string")
        return SourceText(key, self._format_location(event))

    def _read_sequence(self, depth: int) -> list[Value]:
        items = []
        for event in self._events:
            if isinstance(event, yaml.SequenceEndEvent):
                break
            value, tag = self._read_value(event, depth + 1)
            if tag is not MergeTag.RESET:
                items.append(value)
        return items

    def _read_mapping(self, depth: int) -> dict[SourceText, Value]:
        """Read a YAML mapping, including the keys merged in with `<<`. The mapping's own keys take precedence over
        merged keys, and earlier merge sources take precedence over later sources.
        """
        explicit: dict[SourceText, Value] = {}
        merged: dict[SourceText, Value] = {}
        for event in self._events:
            if isinstance(event, yaml.MappingEndEvent):
                break
            key = self._read_key(event, depth)
            value, tag = self._read_value(next(self._events), depth + 1)
            if _is_merge_key(event):
                inherited: dict[SourceText, Value] = {}
                for source in reversed(value) if isinstance(value, list) else [value]:
                    if not isinstance(source, dict):
                        self._raise_compose_error(event, "<< requires a mapping or a list of mappings")
                    inherited.update(source)
                merged = {**inherited, **merged}
                continue
            if key in explicit:
                self._raise_compose_error(event, f"{key} is given twice")
            key.tag = tag
            explicit[key] = _rejoin_comma_values(value) if key == _BACKUP_KEY and isinstance(value, dict) else value
        return (
            {**{key: value for key, value in merged.items() if key not in explicit}, **explicit} if merged else explicit
        )

    def _count_characters(self, event: yaml.Event, characters: int) -> None:
        self._characters += characters
        if self._characters > TOTAL_CHARACTERS_MAX:
            self._raise_compose_error(
                event, f"{TOO_LARGE_MESSAGE}: at most {TOTAL_CHARACTERS_MAX} characters are allowed, aliases included"
            )

    def _check_depth(self, event: yaml.Event, depth: int) -> None:
        self._deepest = max(self._deepest, depth)
        if depth > NESTING_DEPTH_MAX:
            self._raise_compose_error(
                event, f"the file is nested too deeply: at most {NESTING_DEPTH_MAX} levels are allowed"
            )

    def _format_location(self, event: yaml.Event) -> str:
        assert event.start_mark is not None, "a parsed YAML event must have a position"
        return f"{self._file}:{event.start_mark.line + 1}"

    def _raise_compose_error(self, event: yaml.Event, reason: str) -> NoReturn:
        raise ComposeError([f"{self._format_location(event)}: {reason}"])
