"""Generates random templates: mostly valid ones, some with type errors, and some with damaged syntax."""

# Lists of tokens are easier to read as one string.
# ruff: noqa: SIM905

from __future__ import annotations

import random
from collections.abc import Iterator

from swarm.model.text.templates import LookupTables, TemplateValue

VALUES: dict[str, TemplateValue] = {
    "Service": {"ID": "sid", "Name": "web", "Labels": {"tier": "front", "a.b/c": "é <x>", "empty": "", "Z": "9"}},
    "Node": {"ID": "nid", "Hostname": "box-1", "Platform": {"Architecture": "x86_64", "OS": "linux"}},
    "Task": {"ID": "tid", "Name": "web.3.tid", "Slot": "3"},
}
TABLES: LookupTables = {
    "env": {"MODE": "fast", "EMPTY": ""},
    "secret": {"key": "p@ss w/\"&'=+~\\\n", "binary": "\udcff\x00\udce2\udc82\x7f\u2028😀"},
    "config": {"other": "{{.Task.ID}}"},
}

_FIELDS = ".Service.Name .Node.Hostname .Node.Platform.OS .Task.Slot .Task.Name .Service.Labels.tier".split()
_STRINGS = (
    *r'"" "a" "3" "front" "é世" "\u00e9\x41\101" "\xff" "\U0001F600" "\a\b\f\v\t\r\n" "\"\\" "}}" "{{" "\u00a0"'.split(),
    *('`a\\n"`', "`x\r\ny`", "\"<a href='x'>&\"", '"a b"', '"\udcff"', '"`"', '"\\ufeff\\000"'),
)
_INTEGERS = r"0 1 2 3 -1 +2 65 0x1F 0b11 0o17 017 1_0 -0 'a' '\n' '\'' '世' '\xff' 128512 55296 0XE".split()
_FLOATS = "1.5 -0.0 .5 2. 1e3 1e6 123456.7 1234567.8 1e21 1E-5 0.0001 0x1p-2 2.5 1_0.2_5 -0x1E 1e100 99.99".split()
_ODD_OPERANDS = r"""nil . $ .Service .Node .Task .Service.Labels .Nope .Service.Labels.nope $nope 08 1__0 1e999 0x 0x1.8
9223372036854775807 -9223372036854775808 'ab' '' "\d" "\400" "\ud800" "\'" '\"' .Task.Slot.X print nope true""".split()
_TEXTS = ("a", " ", "\n", " x ", "\t\r\n", "}}", "é", "\u00a0", "\udcfe", "{ ", "-")
_DAMAGE = (*"{}()|\"`'$.,:=- \n\\", "{{", "}}", "{{end}}", "{{else}}", "{{break}}", " -", "- ", "/*", "*/", ":=")
_COMMENTS = ("/* a */", '/* " */', "/* it's }} */", "/**/", "/* a\nb */")


class _Generator:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.variables: list[tuple[str, str]] = []
        self.dot_type = "root"
        self.is_in_loop = False

    def choose(self, *options: str) -> str:
        return self.rng.choice(options)

    def make_operand(self, type: str, depth: int) -> str:
        """Return an operand that usually has the `type`: `string`, `int`, `bool`, `float`, `map` or `any`."""
        if self.rng.random() < 0.015:
            return self.choose(*_ODD_OPERANDS)
        if type == "any" or self.rng.random() < 0.015:
            type = self.choose("string", "string", "string", "int", "int", "bool", "float", "map")
        names = [name for name, it in (*self.variables, (".", self.dot_type)) if it == type]
        if names and self.rng.random() < 0.5:
            return self.choose(*names)
        if depth > 0 and type not in ("float", "map") and self.rng.random() < 0.45:
            return f"({self.make_call(type, depth - 1)})"
        root = self.choose("", "", "$", "(.)") if self.dot_type == "root" else "$"
        return {
            "string": self.choose(root + self.choose(*_FIELDS), self.choose(*_STRINGS)),
            "int": self.choose(self.choose(*_INTEGERS), self.choose(*"0123")),
            "bool": self.choose("true", "false"),
            "float": self.choose(*_FLOATS),
            "map": root + self.choose(".Service.Labels", ".Service.Labels", ".Node", ".Service", ".Task"),
        }[type]

    def make_call(self, type: str, depth: int) -> str:
        def make(*types: str) -> list[str]:
            return [self.make_operand(it, depth) for it in types]

        count, scalar = self.rng.randint(0, 3), self.choose("string", "string", "int", "float", "bool")
        match self.choose(
            *{
                "string": "join print printf printf escape slice index lookup logic",
                "int": "len byte logic",
                "bool": "eq compare not logic",
            }[type].split()
        ):
            case "join":
                words = ["join", *make(*["string"] * (count + 1))]
            case "print":
                words = [self.choose("print", "println"), *make(*["any"] * count)]
            case "printf":
                words = ["printf", self.make_format(count), *make(*["any"] * count)]
            case "escape":
                words = [self.choose("html", "js", "urlquery"), *make("string", *["any"] * (count // 2))]
            case "slice":
                words = ["slice", *make("string"), *sorted(self.choose(*"00112") for _ in range(min(count, 2)))]
            case "index":
                words = ["index", "$.Service.Labels", self.choose('"tier"', '"a.b/c"', '"nope"', *make("string"))]
            case "lookup":
                words = self.choose(
                    'env "MODE"', 'env "NO"', 'secret "key"', 'secret "binary"', 'config "other"'
                ).split()
            case "logic":
                words = [self.choose("and", "or"), *make(*[type] * (count + 1)), *['(secret "no")'] * (count == 3)]
            case "len":
                words = ["len", self.choose(*make("string"), "$.Service.Labels")]
            case "byte":
                words = ["index", *make("string"), self.choose(*"001")]
            case "eq":
                words = ["eq", *make(*[scalar] * max(2, count))]
            case "compare":
                words = [self.choose("ne", "lt", "le", "gt", "ge"), *make(scalar, scalar)]
            case _:
                words = ["not", *make("any")]
        if len(words) > 1 and self.rng.random() < 0.2:
            return f"{words[-1]}{self.choose(' | ', '|')}{' '.join(words[:-1])}"
        return self.choose(" ", " ", " ", "\n", "\t ").join(words)

    def make_format(self, count: int) -> str:
        def sometimes(probability: float, *options: str) -> str:
            return self.choose(*options) if self.rng.random() < probability else ""

        directives = [
            "%"
            + "".join(sometimes(0.15, flag) for flag in "#0+- ")
            + sometimes(0.04, "[1]", "[2]", "[0]", "[x]", "[", "[]")
            + sometimes(0.4, "1", "5", "8", "12", "*")
            + sometimes(0.25, ".", ".0", ".2", ".6", ".*", ".[1]*")
            + sometimes(0.04, "[1]", "[2]", "[9]")
            + self.choose(*"vvvvsssdddqqqxxXcUbotefgEFGOT%wzé", "")
            + sometimes(0.3, "|", "é")
            for _ in range(max(0, count + self.rng.choice((0, 0, 0, 0, 0, 1, -1))))
        ]
        return f'"{"".join(directives)}"'

    def make_pipeline(self, type: str) -> str:
        type = self.choose("string", "string", "string", "int", "bool", "float", "map") if type == "any" else type
        is_call = type in ("string", "int", "bool") and self.rng.random() < 0.7
        return self.make_call(type, 1) if is_call else self.make_operand(type, 1)

    def wrap(self, content: str) -> str:
        left, right = self.choose("", "", "", "", " ", "- ", "-\t"), self.choose("", "", "", "", " ", " -", "\r\n-")
        return f"{{{{{left}{content}{right}}}}}"

    def make_body(self, depth: int, dot_type: str | None = None, *, is_loop: bool = False) -> str:
        outer = list(self.variables), self.dot_type, self.is_in_loop
        self.dot_type, self.is_in_loop = dot_type or self.dot_type, self.is_in_loop or is_loop
        body = "".join(self.make_node(depth) for _ in range(self.rng.randint(1, 3)))
        self.variables, self.dot_type, self.is_in_loop = outer
        return body

    def make_node(self, depth: int) -> str:
        kinds = "text text action action action declare assign comment jump".split()
        kind = self.choose(*kinds, *("if", "if", "with", "range", "range", "template") * (depth > 0))
        type, name = self.choose("string", "string", "int", "bool"), self.choose("$a", "$b", "$é1")
        if kind == "text":
            return self.choose(*_TEXTS)
        if kind == "comment":
            return self.wrap(self.choose(*_COMMENTS))
        if kind == "jump" and self.is_in_loop:
            return self.wrap(self.choose("break", "continue"))
        if kind == "declare":
            text = self.wrap(f"{name}{self.choose(' := ', ':=')}{self.make_pipeline(type)}")
            self.variables = [*(it for it in self.variables if it[0] != name), (name, type)]
            return text
        if kind == "assign" and self.variables:
            name, type = self.rng.choice(self.variables)
            return self.wrap(f"{name} = {self.make_pipeline(type)}")
        if kind in ("if", "with"):
            text = ""
            for prefix in ("", "else ")[: self.rng.randint(1, 2)]:
                text += self.wrap(f"{prefix}{kind} {self.choose('', '', f'{name} := ')}{self.make_pipeline(type)}")
                text += self.make_body(depth - 1, type if kind == "with" else None)
            return text + self.make_block_end(depth)
        if kind == "range":
            return self.make_loop(depth)
        if kind == "template":
            return self.make_invocation(depth, type)
        return self.wrap(self.make_pipeline("any"))

    def make_block_end(self, depth: int) -> str:
        return (self.wrap("else") + self.make_body(depth - 1) if self.rng.random() < 0.4 else "") + self.wrap("end")

    def make_loop(self, depth: int) -> str:
        source = self.choose(
            "$.Service.Labels", "$.Service.Labels", "0", "2", "3", "-1", '(index "\\x02" 0)', "(or nil)"
        )
        type, outer = "string" if "Labels" in source else "int", list(self.variables)
        names = ["$a", "$b"][: self.rng.randint(0, 2 if type == "string" else 1)]
        operator = "=" if set(names) <= dict(outer).keys() and self.rng.random() < 0.5 else ":="
        self.variables += [(name, type) for name in names]
        text = self.wrap(f"range {', '.join(names)} {operator if names else ''} {source}")
        text += self.make_body(depth - 1, type, is_loop=True) + self.make_block_end(depth)
        self.variables = outer
        return text

    def make_invocation(self, depth: int, type: str) -> str:
        argument, name = self.choose(".", ".", ".", self.make_operand(type, 0)), f'"t{self.rng.randrange(20)}"'
        if argument != ".":
            body = self.wrap(self.choose(".", "$", "printf `%q` ."))
        else:
            body = _Generator(self.rng).make_body(depth - 1, self.dot_type)
        if self.rng.random() < 0.5:
            return self.wrap(f"block {name} {argument}") + body + self.wrap("end")
        call = self.wrap(f"template {name} {self.choose(argument, argument, argument, '')}")
        return call + self.wrap(f"{'define' if depth == 2 else 'block'} {name}{' .' * (depth != 2)}") + body + "{{end}}"


def generate_templates(seed: int, count: int) -> Iterator[str]:
    """Yield `count` templates. The same seed gives the same templates."""
    rng = random.Random(seed)
    for _ in range(count):
        generator = _Generator(rng)
        shape = rng.random()
        if shape < 0.2:
            arguments = [generator.make_operand("any", 0) for _ in range(rng.randint(1, 3))]
            text = f"{{{{printf {generator.make_format(len(arguments))} {' '.join(arguments)}}}}}"
        else:
            text = generator.make_body(0 if shape < 0.55 else 2)
        if rng.random() < 0.15:
            position = rng.randrange(len(text) + 1)
            text = text[:position] + rng.choice(("", rng.choice(_DAMAGE))) + text[position + rng.randint(0, 1) :]
        yield text
