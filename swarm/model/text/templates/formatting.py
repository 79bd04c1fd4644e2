"""Formats values as Go's `fmt.Sprint`, `fmt.Sprintln` and `fmt.Sprintf` do.

Go reports a wrong verb or argument count inside the output, as in `%!d(string=a)`, and so does this module. Output
that would reveal Go's memory addresses or internal type names is refused, as are the rare formats of floating-point
numbers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import Problem
from swarm.model.text.templates.escaping import can_backquote, quote_string
from swarm.model.text.templates.literals import is_code_point
from swarm.model.text.templates.values import Byte, Composite, Value, decode_text, encode_text

WIDTH_MAX = 1_000_000
"""The maximum width or precision. Go ignores larger ones, in ways that depend on how they are written."""
_FLOAT_PRECISION_MAX = 1100
"""Enough for the exact value of any floating-point number."""

_STRUCT_FIELDS = {
    ".Service": ("ID", "Name", "Labels"),
    ".Node": ("ID", "Hostname", "Platform"),
    ".Node.Platform": ("Architecture", "OS"),
    ".Task": ("ID", "Name", "Slot"),
}
"""The fields of SwarmKit's structs in the order in which Go prints them. Our additional fields are not printed."""
_INTEGER_FORMATS = {"v": "d", "d": "d", "b": "b", "o": "o", "O": "o", "x": "x", "X": "X"}
_FLAGS_PATTERN = re.compile(r"[#0+\- ]*")
_DIGITS_PATTERN = re.compile(r"[0-9]*")


@frozen
class _Directive:
    """A `%` directive of a format string."""

    verb: str = "v"
    flags: frozenset[str] = frozenset()
    width: int = 0
    precision: int | None = None
    uses_go_syntax: bool = False
    """`%#v`. The `#` is then not among the flags."""
    names_fields: bool = False
    """`%+v`. The `+` is then not among the flags."""

    @property
    def pads_with_zeros(self) -> bool:
        return "0" in self.flags and "-" not in self.flags

    def choose_sign(self, *, is_negative: bool) -> str:
        return "-" if is_negative else "+" if "+" in self.flags else " " if " " in self.flags else ""

    def pad(self, data: bytes, *, allow_zeros: bool = True) -> bytes:
        """Pad a string to the width, which counts characters."""
        missing = self.width - len(decode_text(data)) if self.width else 0
        padding = (b"0" if allow_zeros and self.pads_with_zeros else b" ") * missing
        return data + padding if "-" in self.flags else padding + data

    def truncate(self, data: bytes) -> bytes:
        """Cut a string to the precision, which counts characters."""
        return data if self.precision is None else encode_text(decode_text(data)[: self.precision])


_DEFAULT_DIRECTIVE = _Directive()


def format_value(value: Value, budget: ExpansionBudget) -> bytes:
    """Format a value as `%v` does."""
    return value if isinstance(value, bytes) else _format_argument(value, _DEFAULT_DIRECTIVE, budget)


def format_values(values: Sequence[Value], budget: ExpansionBudget) -> bytes:
    """Concatenate values as `fmt.Sprint` does, with a space between two values if neither is a string."""
    parts: list[bytes] = []
    for index, value in enumerate(values):
        if index and not isinstance(value, bytes) and not isinstance(values[index - 1], bytes):
            parts.append(b" ")
        parts.append(format_value(value, budget))
    budget.charge_characters(sum(map(len, parts)))
    return b"".join(parts)


def format_line(values: Sequence[Value], budget: ExpansionBudget) -> bytes:
    """Join values with spaces and add a line break, as `fmt.Sprintln` does."""
    parts = [format_value(value, budget) for value in values]
    budget.charge_characters(sum(map(len, parts)) + len(parts) + 1)
    return b" ".join(parts) + b"\n"


def format_printf(format: bytes, arguments: Sequence[Value], budget: ExpansionBudget) -> bytes:
    """Format the arguments as `fmt.Sprintf` does."""
    budget.charge_characters(len(format))
    return _Printf(decode_text(format), arguments, budget).format_all()


@define
class _Printf:
    """One pass over a format string. A directive is `%`, flags, `[n]`, width, `.`, `[n]`, precision, `[n]` and verb."""

    format: str
    arguments: Sequence[Value]
    budget: ExpansionBudget
    output: list[bytes] = field(factory=list, repr=False)
    position: int = 0
    next_argument: int = 0
    uses_indexes: bool = False
    has_bad_index: bool = False

    def format_all(self) -> bytes:
        while (percent := self.format.find("%", self.position)) >= 0:
            self.budget.charge_steps(2)
            self.output.append(encode_text(self.format[self.position : percent]))
            self.position = percent + 1
            self._write_directive(self._read_directive())
        self.output.append(encode_text(self.format[self.position :]))
        if not self.uses_indexes and (unused := self.arguments[self.next_argument :]):
            described = (_format_with_type(value, _DEFAULT_DIRECTIVE, self.budget) for value in unused)
            self.output.append(b"%!(EXTRA " + b", ".join(described) + b")")
        return b"".join(self.output)

    def _write_directive(self, directive: _Directive) -> None:
        if not directive.verb:
            self.output.append(b"%!(NOVERB)")
        elif directive.verb == "%":
            self.output.append(b"%")
        elif self.has_bad_index:
            self.output.append(f"%!{directive.verb}(BADINDEX)".encode())
        elif self.next_argument >= len(self.arguments):
            self.output.append(f"%!{directive.verb}(MISSING)".encode())
        else:
            self.output.append(_format_argument(self.arguments[self.next_argument], directive, self.budget))
            self.next_argument += 1

    def _read_directive(self) -> _Directive:
        self.has_bad_index = False
        flags = set(self._read(_FLAGS_PATTERN))
        follows_index = self._read_index()
        if self._accept("*"):
            width, follows_index = self._take_size_argument(), False
            if width is None:
                self.output.append(b"%!(BADWIDTH)")
            elif width < 0:
                flags.add("-")
        else:
            width = self._read_size()
            self.has_bad_index |= follows_index and width is not None
        precision = None
        if self.position + 1 < len(self.format) and self._accept("."):
            self.has_bad_index |= follows_index
            follows_index = self._read_index()
            if self._accept("*"):
                precision, follows_index = self._take_size_argument(), False
                if precision is None or precision < 0:
                    precision = None
                    self.output.append(b"%!(BADPREC)")
            else:
                precision = self._read_size() or 0
        if not follows_index:
            self._read_index()
        verb = encode_text(self.format[self.position : self.position + 1]).decode(errors="replace")
        self.position += 1
        moved = flags & {"#", "+"} if verb in ("v", "w") else set()
        return _Directive(verb, frozenset(flags - moved), abs(width or 0), precision, "#" in moved, "+" in moved)

    def _accept(self, character: str) -> bool:
        is_match = self.format.startswith(character, self.position)
        self.position += is_match
        return is_match

    def _read(self, pattern: re.Pattern[str]) -> str:
        match = pattern.match(self.format, self.position)
        assert match is not None, "the pattern must match the empty string"
        self.position = match.end()
        return match[0]

    def _read_size(self) -> int | None:
        digits = self._read(_DIGITS_PATTERN)
        return _check_size(_parse_digits(digits)) if digits else None

    def _take_size_argument(self) -> int | None:
        if self.next_argument >= len(self.arguments):
            return None
        value = self.arguments[self.next_argument]
        self.next_argument += 1
        return _check_size(value) if isinstance(value, int) and not isinstance(value, bool) else None

    def _read_index(self) -> bool:
        """Read an argument index such as `[2]`, if present. Return True if it is a number, even one out of range."""
        if not self._accept("["):
            return False
        self.uses_indexes = True
        closing = self.format.find("]", self.position) if self.position + 1 < len(self.format) else -1
        self.budget.charge_characters((closing if closing >= 0 else len(self.format)) - self.position)
        digits = self.format[self.position : closing] if closing >= 0 else ""
        self.position = max(self.position, closing + 1)
        is_number = digits.isascii() and digits.isdecimal()
        if is_number and 1 <= (number := _check_size(_parse_digits(digits))) <= len(self.arguments):
            self.next_argument = number - 1
        else:
            self.has_bad_index = True
        return is_number


def _parse_digits(digits: str) -> int:
    """Return the number, or some number above `WIDTH_MAX` if it is larger than that."""
    return int(digits.lstrip("0")[:9] or "0")


def _check_size(size: int) -> int:
    if abs(size) > WIDTH_MAX:
        raise Problem(f"`printf` widths, precisions and indexes above {WIDTH_MAX} are not supported")
    return size


def _format_argument(value: Value, directive: _Directive, budget: ExpansionBudget) -> bytes:
    # Padding is charged before it is built. Everything else is at most a few times as long as the value.
    reserved = max(directive.width, directive.precision or 0 if isinstance(value, int) else 0)
    budget.charge_characters(reserved + (len(value) if isinstance(value, bytes) else 0))
    data = _apply_verb(value, directive, budget)
    if data is None:
        described = _format_with_type(value, evolve(directive, verb="v"), budget)
        return f"%!{directive.verb}(".encode() + described + b")"
    return data


def _format_with_type(value: Value, directive: _Directive, budget: ExpansionBudget) -> bytes:
    return b"<nil>" if value is None else _get_go_type(value) + b"=" + _format_argument(value, directive, budget)


def _get_go_type(value: Value) -> bytes:
    if isinstance(value, Composite):
        if not value.is_map:
            raise Problem("printing the Go type of a struct is not supported; select one of its fields")
        return b"map[string]string"
    return {bytes: b"string", bool: b"bool", int: b"int", Byte: b"uint8", float: b"float64"}[type(value)]


def _apply_verb(value: Value, directive: _Directive, budget: ExpansionBudget) -> bytes | None:
    """Return the formatted value, or None if the verb does not apply to its type."""
    verb = directive.verb
    if value is None:
        return directive.pad(b"<nil>") if verb in "Tv" else None
    if verb == "T":
        return directive.pad(directive.truncate(_get_go_type(value)))
    match value:
        case bool():
            return directive.pad(b"true" if value else b"false") if verb in "tv" else None
        case int():
            return _format_integer(value, directive, budget)
        case float():
            return _format_float(value, directive, budget)
        case bytes():
            return _format_string(value, directive, budget)
        case Composite():
            return None if verb == "w" else _format_composite(value, directive, budget)


def _format_string(data: bytes, directive: _Directive, budget: ExpansionBudget) -> bytes | None:
    verb, flags = directive.verb, directive.flags
    if verb == "q" or (verb == "v" and directive.uses_go_syntax):
        data = directive.truncate(data)
        if "#" in flags and can_backquote(data, budget):
            return directive.pad(b"`" + data + b"`")
        return directive.pad(quote_string(data, '"', budget, ascii_only="+" in flags))
    if verb in "sv":
        return directive.pad(directive.truncate(data))
    if verb in "xX":
        data, prefix = data[: directive.precision], "0x" if "#" in flags else ""
        budget.charge_characters(len(data) * (2 + (1 + len(prefix) if " " in flags else 0)))
        digits = data.hex(" ").replace(" ", f" {prefix}") if " " in flags else data.hex()
        text = prefix + digits if data else ""
        return directive.pad((text.upper() if verb == "X" else text).encode())
    return None


def _format_integer(value: int, directive: _Directive, budget: ExpansionBudget) -> bytes | None:
    verb, has_prefix = directive.verb, "#" in directive.flags
    if verb in "cqU":
        return _format_character(value, directive, budget)
    if verb not in _INTEGER_FORMATS:
        return None
    if directive.uses_go_syntax and isinstance(value, Byte) and verb == "v":
        verb, has_prefix = "x", True
    if directive.precision == 0 and value == 0:
        return directive.pad(b"", allow_zeros=False)
    sign, digits_min = directive.choose_sign(is_negative=value < 0), directive.precision
    if digits_min is None:
        digits_min = directive.width - len(sign) if directive.pads_with_zeros else 0
    digits = format(abs(value), _INTEGER_FORMATS[verb]).rjust(digits_min, "0")
    if has_prefix and verb in "bxX":
        digits = f"0{verb}{digits}"
    elif has_prefix and verb in "oO" and not digits.startswith("0"):
        digits = f"0{digits}"
    return directive.pad(f"{sign}{'0o' if verb == 'O' else ''}{digits}".encode(), allow_zeros=False)


def _format_character(code: int, directive: _Directive, budget: ExpansionBudget) -> bytes:
    character = chr(code) if is_code_point(code) else "\ufffd"
    if directive.verb == "c":
        return directive.pad(character.encode())
    if directive.verb == "q":
        return directive.pad(quote_string(character.encode(), "'", budget, ascii_only="+" in directive.flags))
    text = "U+" + f"{code % (1 << 64):04X}".rjust(directive.precision or 0, "0")
    if "#" in directive.flags and is_code_point(code) and character.isprintable():
        text += f" '{character}'"
    return directive.pad(text.encode(), allow_zeros=False)


def _format_float(value: float, directive: _Directive, budget: ExpansionBudget) -> bytes | None:
    verb, precision = directive.verb, directive.precision
    if verb in "bxX" or "#" in directive.flags or (precision or 0) > _FLOAT_PRECISION_MAX:
        raise Problem(
            f"%b, %x, the flag # and precisions above {_FLOAT_PRECISION_MAX} are not supported for floating-point numbers"
        )
    if verb in "eEfF":
        digits = format(abs(value), f".{6 if precision is None else precision}{verb}")
    elif verb in "vgG":
        digits = _format_general_float(abs(value), precision)
        digits = digits.upper() if verb == "G" else digits
    else:
        return None
    budget.charge_characters(len(digits))  # `%f` turns 1e308 into hundreds of digits
    sign = directive.choose_sign(is_negative=repr(value).startswith("-"))
    if directive.pads_with_zeros:
        digits = digits.rjust(directive.width - len(sign), "0")
    return directive.pad(f"{sign}{digits}".encode())


def _format_general_float(value: float, precision: int | None) -> str:
    """Format a non-negative number as `%g` does. Without a precision, use the fewest digits that identify it."""
    if precision is not None:
        return format(value, f".{precision}g")
    if not value:
        return "0"
    number = Decimal(repr(value)).normalize()
    if -4 <= number.adjusted() < 6:
        return format(number, "f")
    mantissa = format(number, "e").partition("e")[0]
    return f"{mantissa}e{number.adjusted():+03d}"


def _format_composite(value: Composite, directive: _Directive, budget: ExpansionBudget) -> bytes:
    """Format a map or struct. Go applies the directive to each key and value."""
    if directive.verb == "p" or directive.uses_go_syntax:
        raise Problem("%p and %#v are not supported for maps and structs")
    budget.charge_steps(2 * len(value.entries))

    def format_entry(name: str) -> bytes:
        return _format_argument(value.read_entry(name), directive, budget)

    if value.is_map:
        pairs = (
            _format_argument(encode_text(key), directive, budget) + b":" + format_entry(key)
            for key in sorted(value.entries, key=encode_text)
        )
        return b"map[" + b" ".join(pairs) + b"]"
    names = _STRUCT_FIELDS.get(value.path, ())
    # A caller that knows only some fields must get an error, rather than a different result than the task's node.
    if not names or any(name not in value.entries for name in names):
        raise Problem("printing the whole context is not supported; select a field, as in {{.Service.Name}}")
    fields = ((f"{name}:".encode() if directive.names_fields else b"") + format_entry(name) for name in names)
    return b"{" + b" ".join(fields) + b"}"
