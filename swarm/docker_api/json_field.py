"""A value of a request's JSON together with its place, so that a refusal can name the field. Pure."""

from __future__ import annotations

import reprlib
from collections.abc import Iterable
from typing import Any, NoReturn

from attrs import frozen

from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError

NUMBER_MAX = (1 << 63) - 1
NAMED_DEPTH_MAX = 4
"""Levels that a refusal names below an unknown field: as many as Docker's own fields have."""


@frozen
class Came:
    """A value as a client sent it, and its path in the body. A missing key and `null` are both None."""

    value: Any
    path: str = ""

    @property
    def is_empty(self) -> bool:
        """Whether the value is empty. Clients send all fields, even those that they do not use."""
        return _is_empty(self.value)

    def refuse(self, text: str) -> NoReturn:
        """Raise INVALID for this field."""
        said = f"{self.path or 'the body'}: {text}".encode(errors="backslashreplace").decode()
        raise SwarmError(ErrorCode.INVALID, said)

    def text(self) -> str:
        """The text; empty for none."""
        if self.value is None:
            return ""
        if not isinstance(self.value, str) or not _is_unicode(self.value):
            self._wrong("a text")
        return self.value

    def number(self) -> int:
        """The integer; 0 for none."""
        if self.value is None:
            return 0
        is_whole = isinstance(self.value, int) or (isinstance(self.value, float) and self.value.is_integer())
        if isinstance(self.value, bool) or not is_whole or not -NUMBER_MAX <= self.value + 1 <= NUMBER_MAX + 1:
            self._wrong("an integer of 64 bits")
        return int(self.value)

    def real(self) -> float:
        """The number; 0 for none."""
        if isinstance(self.value, bool) or not isinstance(self.value, int | float | None):
            self._wrong("a number")
        return float(self.value if isinstance(self.value, float) else self.number())

    def switch(self) -> bool:
        """Whether it is on; False for none."""
        if not isinstance(self.value, bool | None):
            self._wrong("true or false")
        return bool(self.value)

    def items(self) -> list[Came]:
        """The items of a list; none if it is missing."""
        if not isinstance(self.value, list | None):
            self._wrong("a list")
        return [Came(item, f"{self.path}[{at}]") for at, item in enumerate(self.value or ())]

    def texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.items()])

    def fields(self) -> JsonFields:
        """The fields of an object; none if it is missing."""
        if not isinstance(self.value, dict | None):
            self._wrong("an object")
        return JsonFields(self.path, self.value or {})

    def mapping(self) -> dict[str, str]:
        """An object whose values are texts."""
        if not isinstance(self.value, dict | None):
            self._wrong("an object")
        pairs = (self.value or {}).items()
        return {Came(key, self.path).text(): Came(value, f"{self.path}.{brief(key)}").text() for key, value in pairs}

    def _wrong(self, wanted: str) -> NoReturn:
        shown = reprlib.repr(self.value) if isinstance(self.value, dict | list) else str(self.value)  # at any depth
        self.refuse(f"{brief(shown)} is not {wanted}")


class JsonFields:
    """The fields of an object. Their names are read in any case, as Docker's server does."""

    def __init__(self, path: str, values: dict[str, Any]) -> None:
        self._path = path
        self._names = {name.lower(): name for name in values}
        self.values = values

    def __getitem__(self, key: str) -> Came:
        name = self._names.get(key.lower(), key)
        return Came(self.values.get(name), f"{self._path}.{brief(key)}" if self._path else brief(key))

    def refuse_others(self, known: Iterable[str]) -> None:
        """Refuse unknown fields that are not empty, so that nothing is dropped silently."""
        for name in self._names.keys() - {key.lower() for key in known}:
            came = self[self._names[name]]
            if not came.is_empty:
                _innermost(came).refuse("this setting is not supported here")


def _is_unicode(text: str) -> bool:
    """Whether a text can be encoded: JSON allows lone surrogates, which UTF-8 does not."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _innermost(came: Came) -> Came:
    """The first field in nested objects that is not empty."""
    for _ in range(NAMED_DEPTH_MAX):
        if not isinstance(came.value, dict):
            break
        name, value = next((name, value) for name, value in came.value.items() if not _is_empty(value))
        came = Came(value, f"{came.path}.{brief(name)}")
    return came


def _is_empty(value: Any) -> bool:
    """Without recursion, since the client chooses the depth."""
    left = [value]
    while left:
        if isinstance(item := left.pop(), dict):
            left += item.values()
        elif item:
            return False
    return True
