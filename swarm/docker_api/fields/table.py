"""Applies a table of fields to convert an object to JSON and back. Pure.

A `FieldMapping` links a JSON key to an attribute through a `FieldConverter`. `SectionConverter` handles a nested JSON
object, and `ListConverter` a list. Parsing starts from the current object and returns a modified copy. If a client
sends back exactly what was rendered for the current value, that value is kept, including everything that the API has no
field for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from operator import attrgetter
from typing import Any, Protocol, TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.docker_api.json_field import JsonField
from swarm.model.states import FileKind

Json: TypeAlias = Any


class NameTranslator(Protocol):
    """A translator between the names that specs use and the IDs that Docker clients use."""

    def network_id(self, name: str) -> str:
        """Return a network's ID, or its name if the network no longer exists."""
        ...

    def network_name(self, name_or_id: str) -> str:
        """Return the name of the network with this ID or name. Raises NOT_FOUND."""
        ...

    def file_id(self, kind: FileKind, name: str) -> str:
        """Return the ID of a secret or config, or its name if it no longer exists."""
        ...

    def file_name(self, kind: FileKind, name_or_id: str) -> str:
        """Return the name of the secret or config with this ID or name. Raises NOT_FOUND."""
        ...


class FieldConverter(Protocol):
    """A two-way converter between a field's value and its JSON form."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        """Return the value as JSON, or None to omit the key."""
        ...

    def read(self, json_field: JsonField, current: Any, names: NameTranslator) -> Any:
        """Parse the value that a client sent, given the field's current value. Raises INVALID or NOT_FOUND."""
        ...


@frozen
class ValueConverter:
    """A converter defined by a pair of functions, for values that need no name translation."""

    to_json: Callable[[Any], Json]
    from_json: Callable[[JsonField], Any]

    def show(self, value: Any, names: NameTranslator) -> Json:
        return self.to_json(value)

    def read(self, json_field: JsonField, current: Any, names: NameTranslator) -> Any:
        sent = self.from_json(json_field)
        # Compare after a round trip, so that a lossy conversion does not alter a value that the client left unchanged.
        return current if sent == self.from_json(JsonField(self.to_json(current))) else sent


@frozen
class FieldMapping:
    """A mapping between a JSON key and an attribute."""

    key: str
    attribute: str
    """The attribute's dotted path, or empty for the object itself."""
    kind: FieldConverter
    always: bool = False
    """Whether to include the key even if its value is empty or zero."""


@frozen
class SectionConverter:
    """A converter between an object's attributes and the fields of a JSON object."""

    fields: tuple[FieldMapping, ...]
    blank: Any = None
    """The value that a missing section represents. The section is omitted from the JSON if the object equals this value."""
    first: Any = None
    """The initial object that a parsed section is merged into when there is no current object."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        if value is None or value == self.blank:
            return None
        return self.show_fields(value, names)

    def show_fields(self, value: Any, names: NameTranslator) -> dict[str, Json]:
        """Return the object's fields as JSON, even if the object equals `blank`."""
        result = {}
        for field in self.fields:
            item = field.kind.show(_make_attribute_getter(field.attribute)(value), names)
            if item or (field.always and item is not None):
                result[field.key] = item
        return result

    def read(self, json_field: JsonField, current: Any, names: NameTranslator) -> Any:
        if json_field.value is None and (self.blank is not None or self.first is not None):
            # A missing section resets the value, unless the client never saw it because it rendered as empty.
            return self.blank if self.show(current, names) else current
        result = current if current is not None else self.first
        sent = json_field.fields()
        sent.refuse_unknown(field.key for field in self.fields)
        for field in self.fields:
            before = _make_attribute_getter(field.attribute)(result)
            after = field.kind.read(sent[field.key], before, names)
            if after is not before:
                result = _replace_attribute(result, field.attribute, after)
        return result


def nest_fields(key: str, *fields: FieldMapping) -> FieldMapping:
    """Return a field mapping for a nested JSON object whose fields map directly to attributes of the enclosing spec object."""
    return FieldMapping(key, "", SectionConverter(fields))


@frozen
class ListConverter:
    """A converter between a tuple and a JSON list. Each parsed item is merged into the existing item that has the same
    `identity`.
    """

    section: SectionConverter
    identity: Callable[[Any], Any]

    def show(self, value: Iterable[Any], names: NameTranslator) -> Json:
        return [self.section.show_fields(item, names) for item in value]

    def read(self, json_field: JsonField, current: Iterable[Any], names: NameTranslator) -> Any:
        by_identity: dict[Any, list[Any]] = {}
        for item in current:
            by_identity.setdefault(self.identity(item), []).append(item)
        sent = json_field.items()
        for item in sent:
            if item.value is None:
                item.refuse("expected an object, got null")
        new = [self.section.read(item, self.section.first, names) for item in sent]
        alike = [by_identity.get(self.identity(item), []) for item in new]
        # Match unchanged items first, so that a removed item's hidden settings are not inherited by the next one.
        result = [self._pop_unchanged_item(item, items, names) for item, items in zip(sent, alike, strict=True)]
        for index, items in enumerate(alike):
            if result[index] is None:
                result[index] = self.section.read(sent[index], items.pop(0), names) if items else new[index]
        return tuple(result)

    def _pop_unchanged_item(self, json_field: JsonField, items: list[Any], names: NameTranslator) -> Any:
        """Find the item in `items` that the client sent back unchanged, remove it from the list, and return it. Return
        None if no item matches.
        """
        for index, item in enumerate(items):
            if self.section.read(json_field, item, names) is item:
                return items.pop(index)
        return None


@cache
def _make_attribute_getter(attribute: str) -> Callable[[Any], Any]:
    """Return a function that reads a dotted attribute path, or returns the object itself if the path is empty."""
    return attrgetter(attribute) if attribute else lambda value: value


def _replace_attribute(value: Any, attribute: str, item: Any) -> Any:
    name, _, rest = attribute.partition(".")
    if not name:
        return item
    return evolve(value, **{name: _replace_attribute(getattr(value, name), rest, item)})
