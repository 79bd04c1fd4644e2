"""Wraps a value in a JSON request body together with its path, so that validation errors can name the field. Pure."""

from __future__ import annotations

import reprlib
from collections.abc import Iterable
from typing import Any, NoReturn

from swarm.classes import frozen
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError

INT64_MAX = (1 << 63) - 1
ERROR_PATH_DEPTH_MAX = 4
"""The maximum number of nested levels below an unknown field to include in the path in an error message. Docker's own
fields are nested up to this depth.
"""
CLIENT_STATE_KEYS = frozenset(("$$hashkey", "registryid"))
"""Keys, in lower case, that hold a client's own state and request nothing. Docker ignores them like every unknown key.

Portainer sends both: AngularJS adds `$$hashKey` to each list item that a form displays, and `registryId` is Portainer's
own number for a registry.
"""


@frozen
class JsonField:
    """A JSON value as the client sent it, and its path in the request body. A missing key and `null` are both None."""

    value: Any
    path: str = ""

    @property
    def is_empty(self) -> bool:
        """Whether the value is empty or zero. Clients send all fields, even those that they do not use."""
        return _is_empty(self.value)

    def refuse(self, text: str) -> NoReturn:
        """Raise INVALID with a message that names this field."""
        message = f"{self.path or 'the body'}: {text}".encode(errors="backslashreplace").decode()
        raise SwarmError(ErrorCode.INVALID, message)

    def text(self) -> str:
        """Return the value as a string, or "" if it is missing."""
        if self.value is None:
            return ""
        if not isinstance(self.value, str) or not _is_utf8_encodable(self.value):
            self._refuse_type("a string")
        return self.value

    def number(self) -> int:
        """Return the value as a 64-bit integer, or 0 if it is missing."""
        if self.value is None:
            return 0
        is_whole = isinstance(self.value, int) or (isinstance(self.value, float) and self.value.is_integer())
        if isinstance(self.value, bool) or not is_whole or not -INT64_MAX <= self.value + 1 <= INT64_MAX + 1:
            self._refuse_type("a 64-bit integer")
        return int(self.value)

    def real_number(self) -> float:
        """Return the value as a float, or 0 if it is missing."""
        if isinstance(self.value, bool) or not isinstance(self.value, int | float | None):
            self._refuse_type("a number")
        return float(self.value if isinstance(self.value, float) else self.number())

    def boolean(self) -> bool:
        """Return the value as a boolean, or False if it is missing."""
        if not isinstance(self.value, bool | None):
            self._refuse_type("true or false")
        return bool(self.value)

    def items(self) -> list[JsonField]:
        """Return the items of a list, or an empty list if the value is missing."""
        if not isinstance(self.value, list | None):
            self._refuse_type("a list")
        return [JsonField(item, f"{self.path}[{index}]") for index, item in enumerate(self.value or ())]

    def texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.items()])

    def fields(self) -> JsonFields:
        """Return the fields of an object, which are empty if the value is missing."""
        if not isinstance(self.value, dict | None):
            self._refuse_type("an object")
        return JsonFields(self.path, self.value or {})

    def mapping(self) -> dict[str, str]:
        """Return the value as a mapping from strings to strings, which is empty if the value is missing."""
        if not isinstance(self.value, dict | None):
            self._refuse_type("an object")
        pairs = (self.value or {}).items()
        return {
            JsonField(key, self.path).text(): JsonField(value, f"{self.path}.{truncate_input(key)}").text()
            for key, value in pairs
        }

    def _refuse_type(self, expected_type: str) -> NoReturn:
        # reprlib copes with any nesting depth
        text = reprlib.repr(self.value) if isinstance(self.value, dict | list) else str(self.value)
        self.refuse(f"{truncate_input(text)} is not {expected_type}")


class JsonFields:
    """The fields of a JSON object. Keys are matched case-insensitively, as in the Docker daemon."""

    def __init__(self, path: str, values: dict[str, Any]) -> None:
        self._path = path
        self._names = {name.lower(): name for name in values}
        self.values = values

    def __getitem__(self, key: str) -> JsonField:
        name = self._names.get(key.lower(), key)
        return JsonField(
            self.values.get(name), f"{self._path}.{truncate_input(key)}" if self._path else truncate_input(key)
        )

    def refuse_unknown(self, valid_keys: Iterable[str]) -> None:
        """Raise INVALID for any non-empty field that is not in `valid_keys`, so that no setting is dropped silently."""
        for name in self._names.keys() - CLIENT_STATE_KEYS - {key.lower() for key in valid_keys}:
            json_field = self[self._names[name]]
            if not json_field.is_empty:
                _find_innermost_field(json_field).refuse("this setting is not supported here")


def _is_utf8_encodable(text: str) -> bool:
    """Return True if a string can be encoded as UTF-8. JSON allows lone surrogates, which UTF-8 does not."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _find_innermost_field(json_field: JsonField) -> JsonField:
    """Descend into nested objects and return the first non-empty field."""
    for _ in range(ERROR_PATH_DEPTH_MAX):
        if not isinstance(json_field.value, dict):
            break
        name, value = next((name, value) for name, value in json_field.value.items() if not _is_empty(value))
        json_field = JsonField(value, f"{json_field.path}.{truncate_input(name)}")
    return json_field


def _is_empty(value: Any) -> bool:
    """Return True if a value is falsy, or is an object that contains only empty values. The check is iterative rather
    than recursive, because the client controls the nesting depth.
    """
    stack = [value]
    while stack:
        if isinstance(item := stack.pop(), dict):
            stack += item.values()
        elif item:
            return False
    return True
