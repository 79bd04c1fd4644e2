"""Tests for Compose file syntax: YAML of any version, variable interpolation, and env files."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.compose.source.env_files import parse_env_file, parse_raw_env_file
from swarm.commands.compose.source.printer import to_yaml
from swarm.commands.compose.source.syntax import VALUES_PER_FILE_MAX, parse_documents
from swarm.commands.compose.source.text import TOTAL_CHARACTERS_MAX, ComposeError, SourceText, Value
from swarm.commands.compose.source.variables import interpolate, interpolate_tree

VALUES = {"A": "a", "EMPTY": "", "DOLLAR": "$A"}


def parse_text(text: str, file: str) -> Value:
    return parse_documents(text, file)[0]


def interpolate_and_list_unset(text: str) -> tuple[str, list[str]]:
    unset: list[str] = []
    return interpolate(text, VALUES, unset.append), unset


# --- YAML ----------------------------------------------------------------------------------------------------------
def test_scalars_keep_their_literal_text() -> None:
    text = "a: [yes, 1.10, 22:22, 0440, 2024-01-01, ~, '~', '', 0x1F]"
    assert parse_text(text, "f") == {"a": ["yes", "1.10", "22:22", "0440", "2024-01-01", None, "~", "", "0x1F"]}


def test_own_keys_override_merged_keys_and_first_merge_source_wins() -> None:
    text = "x: &x {a: 1, b: 1}\ny: &y {b: 2, c: 2}\nz: {c: 3, <<: [*x, *y]}"
    assert parse_text(text, "f")["z"] == {"a": "1", "b": "1", "c": "3"}  # type: ignore[call-overload,index]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a: [", "f:2: invalid YAML"),
        ("a: 1\na: 2", "f:2: a is given twice"),
        ("\na: !own x", "f:2: the tag !own is not supported"),
        ("a: !!binary /w==", "must be UTF-8 text in base64"),
        ("{[a]: b}", "a key must be a string"),
        ("<<: 1", "<< requires a mapping"),
        ("a: &a [*a]", "f:1: the anchor &a is not defined"),
        ("a: \x01", "f: invalid YAML"),
        ("[" * 5000, "f:1: invalid YAML: exceeded maximum nesting depth"),
        ("[" * 50 + "]" * 50, "nested too deeply"),
        (
            "\n".join(["a0: &a0 [x, x]", *(f"a{n}: &a{n} [{','.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9))]),
            "too large",
        ),
    ],
)
def test_invalid_yaml_is_reported_with_line_number(text: str, words: str) -> None:
    with pytest.raises(ComposeError, match=r".*") as error:
        parse_text(text, "f")
    assert words in error.value.problems[0]
    assert VALUES_PER_FILE_MAX < 10**8


@pytest.mark.parametrize("value", ["{}", "{{? {} : 1}}"], ids=["value", "key"])
def test_aliases_of_a_long_string_cannot_exhaust_memory(value: str) -> None:
    text = "y" * (TOTAL_CHARACTERS_MAX // 100)
    with pytest.raises(ComposeError, match=r"^f:2: the file is too large"):
        parse_text(f"a: &a {value.format(text)}\nb: [{','.join(['*a'] * 100)}]", "f")


TEXTS = st.one_of(
    st.text(max_size=8), st.sampled_from(["yes", "no", "1.10", "~", "null", "22:22", "0440", "- a", "#", "*a", "<<"])
)
QUOTED = TEXTS.map(lambda text: SourceText(text, is_plain=False))
TREES = st.recursive(
    QUOTED | st.none(),
    lambda below: st.lists(below, max_size=3) | st.dictionaries(QUOTED, below, max_size=3),
    max_leaves=8,
)


@given(TREES)
def test_yaml_round_trips(tree: object) -> None:
    assert parse_text(to_yaml(tree), "f") == tree  # type: ignore[arg-type]


# --- variables -----------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("text", "result", "unset"),
    [
        ("$A ${A}b $$A $${A}", "a ab $A ${A}", []),
        ("$NONE-${NONE}", "-", ["NONE", "NONE"]),
        ("${NONE:-d} ${EMPTY:-d} ${EMPTY-d} ${NONE-}", "d d  ", []),
        ("${A:+yes} ${EMPTY:+yes} ${EMPTY+yes} ${NONE+yes}", "yes  yes ", []),
        ("${NONE:-${EMPTY:-${A}}}", "a", []),
        ("${A:-$NONE}", "a", []),
        ("${A:?must} $DOLLAR", "a $A", []),
        ("{{.Task.Slot}}", "{{.Task.Slot}}", []),
        ("echo $(date); test $? = 0 # 5$ ^($|/)$", "echo $(date); test $? = 0 # 5$ ^($|/)$", []),
        ("${NONE:-$2y$05$012}", "$2y$05$012", []),
        ("${A:-{{.Task.Slot}}}-${NONE:-{{.Task.Slot}}}", "a-{{.Task.Slot}}", []),
    ],
)
def test_variables_are_interpolated(text: str, result: str, unset: list[str]) -> None:
    assert interpolate_and_list_unset(text) == (result, unset)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("${1}", r"\$\$ for a"),
        ("${A", "closing brace"),
        ("${A b}", "is not a variable"),
        ("${EMPTY:?say which}", "EMPTY must be set: say which"),
        ("${A:+" * 30 + "}" * 30, "variables are nested"),
    ],
)
def test_invalid_interpolation_is_rejected(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        interpolate_and_list_unset(text)


@given(st.text(max_size=40))
def test_any_text_can_be_escaped_with_doubled_dollars(text: str) -> None:
    assert interpolate_and_list_unset(text.replace("$", "$$")) == (text, [])


@given(st.text(alphabet="${}A:-+? b", max_size=20))
def test_arbitrary_text_is_expanded_or_raises_value_error(text: str) -> None:
    try:
        interpolate_and_list_unset(text)
    except ValueError:
        pass


def test_env_file_is_parsed() -> None:
    text = """\ufeff
    # a comment
    PLAIN=some words  # and why
    export EXPORTED=1
    EMPTY=
    ALONE
    SINGLE='$A # "x"'  # literal
    DOUBLE="$A\\n\\"x\\" \\$A"
    URL=http://host/#part
    COLOUR=#fff
    NONE= # to be chosen
    LINES="one
two"
    AGAIN=${PLAIN}!
    """
    assert parse_env_file(text, "f", VALUES, lambda name: None) == {
        "PLAIN": "some words", "EXPORTED": "1", "EMPTY": "", "SINGLE": '$A # "x"', "DOUBLE": 'a\n"x" $A',
        "URL": "http://host/#part", "COLOUR": "#fff", "NONE": "# to be chosen", "LINES": "one\ntwo", "AGAIN": "some words!",
    }  # fmt: skip


@pytest.mark.parametrize(("text", "line"), [("A=1\n=2", 2), ("A='1", 1), ("\n\nA B", 3), ("A=${", 1)])
def test_invalid_env_line_is_reported_with_line_number(text: str, line: int) -> None:
    with pytest.raises(ValueError, match=f"^f:{line}: "):
        parse_env_file(text, "f", VALUES, lambda name: None)


@given(st.text(alphabet="A=' \"\\\n#$x", max_size=20))
def test_arbitrary_env_file_is_parsed_or_raises_value_error(text: str) -> None:
    try:
        parse_env_file(text, "f", VALUES, lambda name: None)
    except ValueError:
        pass


@pytest.mark.parametrize(
    ("line", "value"),
    [
        (r'"ab\cd\.e"', r"ab\cd\.e"),
        (r'"C:\Users a\!b \d+"', r"C:\Users a\!b \d+"),
        (r'"\\ \" \t \$A \0123 \012"', '\\ " \t $A S \\012'),
        (r"'Let\'s go \n'", r"Let's go \n"),
        ("ab$%c", "ab$%c"),
        ("$2y$10$.a", "$2y$10$.a"),
        ("5$", "5$"),
        ("x #y", "x"),
        ("x#y", "x#y"),
        ('"#x" # y', "#x"),
        ('"x" y', "x"),
        ('{"a": 1}', '{"a": 1}'),
        ("caf\udce9", "caf\udce9"),
    ],
)
def test_env_file_values_match_docker_compose(line: str, value: str) -> None:
    """A backslash that starts no escape sequence is kept, and so is a dollar sign that starts no variable."""
    assert parse_env_file(f"V={line}\nW=1", "f", {}, lambda name: None) == {"V": value, "W": "1"}
    assert parse_env_file(f"V: {line}\r\n", "f", {}, lambda name: None) == {"V": value}


def test_exponential_variable_expansion_cannot_exhaust_memory() -> None:
    """Each line expands to ten times the size of the previous one."""
    lines = [
        "A=xxxxxxxxxx",
        *(f"{name}=" + f"${before}" * 10 for before, name in zip("ABCDEFGHI", "BCDEFGHIJ", strict=True)),
    ]
    with pytest.raises(ValueError, match=r"^f:8: the file is too large"):
        parse_env_file("\n".join(lines), "f", {}, lambda name: None)
    long = {"LONG": "x" * (TOTAL_CHARACTERS_MAX // 10)}
    with pytest.raises(ValueError, match="too large"):
        interpolate("$LONG" * 11, long, lambda name: None)
    with pytest.raises(ValueError, match=r"^f:11: the file is too large"):
        parse_env_file("\n".join(f"V{number}=$LONG" for number in range(20)), "f", long, lambda name: None)
    with pytest.raises(ComposeError, match=r"^f:1: the file is too large"):
        interpolate_tree([SourceText("$LONG", "f:1")] * 11, long, lambda name: None, [])


def test_many_open_braces_are_scanned_in_linear_time() -> None:
    with pytest.raises(ValueError, match="closing brace"):
        interpolate("${A:-" + "{{" * 500_000, {}, lambda name: None)


@pytest.mark.parametrize(
    "line", ["A=pa$5word", "A=pa${5word", "A=${5word", "A='x' 5word", "A 5word", "=5word", "A=${B 5word}"]
)
def test_env_file_errors_never_show_the_value(line: str) -> None:
    """The value may be a password, and many people can read build logs."""
    for read in (parse_raw_env_file, lambda text, file, values: parse_env_file(text, file, values, lambda name: None)):
        try:
            read(line, "f", {})
        except ValueError as error:
            assert str(error).startswith("f:1: ") and "word" not in str(error)
