"""A stand-in for the daemon's client that answers every request with a fully populated sample of its reply type.

A real cluster leaves most optional values empty, which hides their keys from the JSON output. In a sample, every optional
value is present and every collection has one element. Samples have the right types, but are not consistent clusters.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import NoneType, UnionType
from typing import Any, Self, Union, get_args, get_origin

import attrs

from swarm.model.codec.plain_class import get_stored_fields, is_enum, unwrap_newtype
from swarm.wire.codec import get_declaration

NAME = "x"
"""The value of every string, including the keys of maps."""
_PRIMITIVES = {str: NAME, int: 1, float: 1.0, bool: False, bytes: NAME.encode(), NoneType: None, None: None}


class SampleDaemon:
    """A fake daemon client that replies with samples.

    `variant` selects the member of each union. `values` overrides fields, keyed by `(class, field name)`, and lists the
    successive replies to a request class, where `...` stands for the sample.
    """

    def __init__(self, variant: int, values: Mapping[Any, Any]) -> None:
        self._variant = variant
        self._values = {key: list(value) if isinstance(value, list) else value for key, value in values.items()}
        self.variant_count = 1
        """The size of the largest union that was sampled."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return None

    def ask(self, request: object, **_: object) -> Any:
        replies = self._values.get(type(request), [...])
        reply = replies.pop(0)
        return self.make_sample(get_declaration(request).reply) if reply is ... else reply

    def stream(self, request: object, **_: object) -> Iterator[Any]:
        yield self.ask(request)

    def make_sample(self, type_: Any) -> Any:
        type_ = unwrap_newtype(type_)
        origin, arguments = get_origin(type_), get_args(type_)
        if origin in (Union, UnionType):
            members = [member for member in arguments if member is not NoneType]
            self.variant_count = max(self.variant_count, len(members))
            return self.make_sample(members[self._variant % len(members)])
        if origin is tuple:
            return tuple(self.make_sample(item) for item in arguments if item is not ...)
        if origin is dict:
            return {NAME: self.make_sample(arguments[1])}
        if is_enum(type_):
            return next(iter(type_))
        if not attrs.has(type_):
            return _PRIMITIVES[type_]
        sample = object.__new__(type_)  # bypasses validators, which would reject the placeholder values
        for field in get_stored_fields(type_):
            key = (type_, field.name)
            value = self._values[key] if key in self._values else self.make_sample(field.type)
            object.__setattr__(sample, field.name, value)
        return sample
