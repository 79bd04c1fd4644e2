"""Applies a table of fields to an object, in both directions. Pure.

A `Field` connects a JSON key with an attribute through a `FieldConverter`, which converts values. `Section` is the kind of a
nested JSON object, `Items` that of a list. Reading starts from a present object and returns a changed copy. If a client
sends what would be shown for the present value, the present value stays, with everything that the API has no field for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from operator import attrgetter
from typing import Any, Protocol, TypeAlias

from attrs import evolve, frozen

from swarm.docker_api.json_field import Came
from swarm.model.states import FileKind

Json: TypeAlias = Any


class NameTranslator(Protocol):
    """Translates between the names that specs use and the ids that clients use."""

    def network_id(self, name: str) -> str:
        """The id of a network; its name if it is gone."""
        ...

    def network_name(self, who: str) -> str:
        """The name of the network with this id or name. Raises NOT_FOUND."""
        ...

    def file_id(self, kind: FileKind, name: str) -> str:
        """The id of a secret or config; its name if it is gone."""
        ...

    def file_name(self, kind: FileKind, who: str) -> str:
        """The name of the secret or config with this id or name. Raises NOT_FOUND."""
        ...


class FieldConverter(Protocol):
    """Converts the values of a field."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        """The JSON value; None leaves the key out."""
        ...

    def read(self, came: Came, present: Any, names: NameTranslator) -> Any:
        """The value that a client sent, for a field with this present value. Raises INVALID or NOT_FOUND."""
        ...


@frozen
class Plain:
    """A value that is converted by itself."""

    to_json: Callable[[Any], Json]
    from_json: Callable[[Came], Any]

    def show(self, value: Any, names: NameTranslator) -> Json:
        return self.to_json(value)

    def read(self, came: Came, present: Any, names: NameTranslator) -> Any:
        sent = self.from_json(came)
        return present if sent == self.from_json(Came(self.to_json(present))) else sent


@frozen
class Field:
    """A JSON key, and the attribute that it shows."""

    key: str
    attribute: str
    """With dots for attributes of attributes. Empty for the object itself."""
    kind: FieldConverter
    always: bool = False
    """Shown even if it is empty or zero."""


@frozen
class Section:
    """An object whose attributes are the fields of a JSON object."""

    fields: tuple[Field, ...]
    blank: Any = None
    """What a missing section means. It is left out for an object that equals this."""
    first: Any = None
    """The object that a section is merged into if there is no present one; by default `blank`."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        if value is None or value == self.blank:
            return None
        return self.show_all(value, names)

    def show_all(self, value: Any, names: NameTranslator) -> dict[str, Json]:
        """The fields of an object, even if it equals `blank`."""
        shown = {}
        for field in self.fields:
            item = field.kind.show(_getter(field.attribute)(value), names)
            if item or (field.always and item is not None):
                shown[field.key] = item
        return shown

    def read(self, came: Came, present: Any, names: NameTranslator) -> Any:
        if came.value is None and (self.blank is not None or self.first is not None):
            return self.blank if self.show(present, names) else present
        found = present if present is not None else self.first
        sent = came.fields()
        sent.refuse_others(field.key for field in self.fields)
        for field in self.fields:
            before = _getter(field.attribute)(found)
            after = field.kind.read(sent[field.key], before, names)
            if after is not before:
                found = _put(found, field.attribute, after)
        return found


def nested(key: str, *fields: Field) -> Field:
    """A JSON object whose fields are attributes of the same object as those beside it."""
    return Field(key, "", Section(fields))


@frozen
class Items:
    """A tuple of objects as a JSON list. An item is merged into the present one with the same `identity`."""

    section: Section
    identity: Callable[[Any], Any]

    def show(self, value: Iterable[Any], names: NameTranslator) -> Json:
        return [self.section.show_all(item, names) for item in value]

    def read(self, came: Came, present: Iterable[Any], names: NameTranslator) -> Any:
        known: dict[Any, list[Any]] = {}
        for item in present:
            known.setdefault(self.identity(item), []).append(item)
        sent = came.items()
        for item in sent:
            if item.value is None:
                item.refuse("null is not an object")
        new = [self.section.read(item, self.section.first, names) for item in sent]
        alike = [known.get(self.identity(item), []) for item in new]
        # Those that did not change come first, so that a removed one passes nothing on to the next.
        found = [self._unchanged(item, items, names) for item, items in zip(sent, alike, strict=True)]
        for at, items in enumerate(alike):
            if found[at] is None:
                found[at] = self.section.read(sent[at], items.pop(0), names) if items else new[at]
        return tuple(found)

    def _unchanged(self, sent: Came, items: list[Any], names: NameTranslator) -> Any:
        """Take the item that was sent back as it had been shown; None if there is none."""
        for at, item in enumerate(items):
            if self.section.read(sent, item, names) is item:
                return items.pop(at)
        return None


@cache
def _getter(attribute: str) -> Callable[[Any], Any]:
    """Reads the attribute of an object."""
    return attrgetter(attribute) if attribute else lambda value: value


def _put(value: Any, attribute: str, item: Any) -> Any:
    name, _, rest = attribute.partition(".")
    if not name:
        return item
    return evolve(value, **{name: _put(getattr(value, name), rest, item)})
