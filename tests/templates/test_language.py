"""Tests what Go cannot confirm: the limits, the refusals, the tolerated mistakes, and what errors reveal."""

from __future__ import annotations

import tracemalloc

import pytest

from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateLimitError, expand_template, parser
from swarm.model.text.templates.budget import EXPANSION_CHARACTERS_MAX
from tests.templates.generator import TABLES, VALUES

STEPS_MAX = 5000
"""Lower than the real limit, since tracing allocations is slow. The limit on characters is the real one."""
DOUBLING = '{{$x := "a"}}{{range 64}}{{$x = %s}}{{end}}'


@pytest.mark.parametrize(
    "text",
    [
        "{{range 9223372036854775807}}{{end}}",
        "{{range 200}}{{range 200}}{{range 200}}{{continue}}{{end}}{{end}}{{end}}",
        "{{range 1000}}" + "x" * 10_000 + "{{end}}",
        '{{range 1000}}{{"' + "x" * 10_000 + '"}}{{end}}',
        '{{$x := printf "%900000s" ""}}{{range 100}}{{$x}}{{end}}',
        DOUBLING % "print $x $x",
        DOUBLING % 'printf "%[1]s%[1]s" $x',
        DOUBLING % 'printf "%# x" $x',
        DOUBLING % 'printf "%q" $x',
        DOUBLING % 'js $x "\\\\"',
        '{{printf "' + "%1000000[1]d" * 100 + '" 1}}',
        '{{printf "' + "%.1000000[1]d" * 100 + '" 1}}',
        '{{printf "%1000000v" .Service.Labels}}',
        '{{define "a"}}{{template "a"}}{{end}}{{template "a"}}',
        '{{define "a"}}{{if .}}{{template "a" slice . 1}}{{template "a" slice . 1}}{{end}}{{end}}{{template "a" "%s"}}'
        % ("x" * 40),
    ],
    ids=lambda text: text[:60],
)
def test_runaway_template_is_stopped_before_it_uses_much_memory(text: str) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(TemplateLimitError):
            expand_template(text, VALUES, budget=ExpansionBudget(STEPS_MAX))
        assert tracemalloc.get_traced_memory()[1] < 4 * EXPANSION_CHARACTERS_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("directive", ["%f", "%.1100f"])
def test_formatted_number_is_charged_in_full(directive: str) -> None:
    budget = ExpansionBudget()
    expanded = expand_template('{{printf "' + directive + '" 1e308}}', VALUES, budget=budget)
    assert budget.characters >= len(expanded)


def test_redefinition_does_not_read_the_first_definition_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """No budget covers that work, so it let one config stall the leader for half a minute."""
    lengths: list[int] = []

    def decode_and_record(data: bytes) -> str:
        lengths.append(len(data))
        return data.decode()

    monkeypatch.setattr(parser, "decode_text", decode_and_record)
    text = '{{define "a"}}' + " " * 1000 + "x{{end}}" + '{{define "a"}}{{end}}' * 20 + '{{template "a"}}'
    assert expand_template(text, VALUES).strip() == "x"
    assert 0 < sum(lengths) <= len(text)


def test_deepest_nesting_stays_within_the_recursion_limit() -> None:
    deepest = "{{" + "not (" * 32 + "1" + ")" * 32 + "}}"
    with pytest.raises(TemplateLimitError, match="levels deep"):
        expand_template('{{define "a"}}' + deepest + '{{template "a"}}{{end}}{{template "a"}}', VALUES)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{1+2i}}", "complex numbers are not supported"),
        ('{{printf "%x" 1.5}}', "not supported for floating-point numbers"),
        ('{{printf "%p" .Service.Labels}}', "%p and %#v are not supported"),
        ('{{printf "%T" .Task}}', "Go type of a struct is not supported"),
        ("{{eq .Task .Task}}", "comparing maps and structs is not supported"),
        ('{{printf "%' + "9" * 5000 + 'd" 1}}', "above 1000000 are not supported"),
        ('{{printf "%*d" 2000000 1}}', "above 1000000 are not supported"),
        ("{{" + "(" * 40 + "1" + ")" * 40 + "}}", "at most 32 nested parentheses"),
        ('{{slice "é" 1}}', "not valid UTF-8"),
    ],
    ids=lambda text: text[:40],
)
def test_unsupported_feature_is_refused_by_name(text: str, message: str) -> None:
    with pytest.raises(TemplateError, match=message):
        expand_template(text, VALUES)


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("a{{ /* note */ }}b", "ab"),
        ('{{"\\d+\\b"}}', "\\d+\\b"),
        ('{{"a\nb"}}', "a\nb"),
        ("{{if .Task.ID}}a{{end if}}", "a"),
        ('{{join"-""a".Task.Slot}}', "a-3"),
        ('{{index .Service "Name"}}', "web"),
    ],
)
def test_mistakes_that_earlier_releases_accepted_work_only_in_basic_templates(text: str, expanded: str) -> None:
    assert expand_template(text, VALUES) == expanded
    with pytest.raises(TemplateError):
        expand_template(text + "{{1}}", VALUES)


@pytest.mark.parametrize(
    "use",
    [
        "secret %s",
        "config %s",
        "index .Task.Secrets %s",
        "index .Service %s",
        "index .Task.ID %s",
        "slice %s 99",
        "range %s}}{{end",
        "eq %s 1",
        "%s.Field",
        "%s 1",
        "call %s",
        "printf (print %s `%%p`) .Service.Labels .Service.Labels",
    ],
)
def test_error_never_contains_a_computed_value(use: str) -> None:
    values = {**VALUES, "Task": {"ID": "tid", "Secrets": {"key": "/run/secrets/key"}}}
    with pytest.raises(TemplateError) as refused:
        expand_template("{{" + use % '(secret "key")' + "}}", values, {**TABLES, "secret": {"key": "hunter2%p"}})
    assert "hunter" not in str(refused.value) + refused.value.redact()


@pytest.mark.parametrize(
    "placeholder",
    [
        "{{hunter2}}",
        "{{.hunter2}}",
        "{{$hunter2}}",
        "{{#hunter2}}",
        "{{2hunter}}",
        "{{'hunter2'}}",
        "{{hunter2",
        "{{.Task.ID.hunter2}}",
        "{{.Service.Labels.hunter2}}",
        '{{secret "hunter2"}}',
        '{{template "hunter2"}}',
        '{{template "a" 1)hunter2}}',
        '{{define "a" hunter2}}',
    ],
)
def test_redacted_error_has_the_line_but_no_text_of_the_template(placeholder: str) -> None:
    with pytest.raises(TemplateError, match="hunter") as refused:
        expand_template(f"user\n{placeholder}", VALUES, TABLES)
    assert refused.value.redact().startswith("line 2: ") and "hunter" not in refused.value.redact()
