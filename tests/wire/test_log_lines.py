"""Tests following logs: fragments are joined into lines, and an interruption neither repeats nor loses lines."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.wire import log_lines
from swarm.wire.log_lines import RESUME_OVERLAP_S, LineAssembler, ShownLogLines, filter_lines
from swarm.wire.messages.control import LogItem
from swarm.wire.messages.node import TaskLogLine


def line(text: str, at: float = 1.0, task: str = "t1", ending: LineEnd = LineEnd.NEWLINE, gap: str = "") -> TaskLogLine:
    return TaskLogLine(
        task_id=TaskId(task), node_id=NodeId("n1"), stream=Stream.STDOUT, data=text.encode(), at=Instant(at),
        ending=ending, gap=gap,
    )  # fmt: skip


def list_new_texts(shown: ShownLogLines, *lines: TaskLogLine) -> list[str]:
    return [new.data.decode() for each in lines if (new := shown.filter_unseen_lines(each)) is not None]


@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=30), st.data())
def test_interruption_neither_repeats_nor_loses_lines(words: list[str], data: st.DataObject) -> None:
    """Lines with the same text and timestamp are told apart by counting them."""
    output = [line(word, at) for at, word in enumerate(words)]
    cut = data.draw(st.integers(1, len(output)))
    shown = ShownLogLines(has_tail=False)
    first = list_new_texts(shown, *output[:cut])
    since = shown.prepare_resume()
    assert since == max(cut - 1 - RESUME_OVERLAP_S, 0)
    assert first + list_new_texts(shown, *[each for each in output if each.at >= since]) == words


def test_only_new_lines_of_multiline_item_are_shown() -> None:
    shown = ShownLogLines(has_tail=False)
    assert list_new_texts(shown, line("a\nb")) == ["a\nb"]
    shown.prepare_resume()
    assert list_new_texts(shown, line("a\nb\nc"), line("a")) == ["c", "a"]


def test_lines_omitted_by_tail_stay_omitted_after_reconnect() -> None:
    shown = ShownLogLines(has_tail=True)
    assert list_new_texts(shown, line("last", 20.0)) == ["last"]
    shown.prepare_resume()
    assert list_new_texts(shown, line("older", 20.0), line("last", 20.0), line("new", 21.0)) == ["new"]


def test_only_the_newest_lines_are_remembered(monkeypatch) -> None:
    monkeypatch.setattr(log_lines, "REMEMBERED_LINES_MAX", 3)
    shown = ShownLogLines(has_tail=False)
    list_new_texts(shown, *[line(str(number), number) for number in range(5)])
    assert shown.count == 3
    assert shown.prepare_resume() == 2, "older lines could not be told from new ones"


def join_fragments(pieces: LineAssembler, *lines: TaskLogLine) -> list[tuple[str, LineEnd]]:
    items = [item for each in lines for item in pieces.assemble(LogItem(line=each))]
    return [(item.line.data.decode(), item.line.ending) for item in items if item.line is not None]


def test_fragments_are_joined_per_output_stream() -> None:
    first, second = line("one ", ending=LineEnd.PIECE), line("line")
    other = line("another", task="t2")
    assert join_fragments(LineAssembler(), first, other, second) == [
        ("another", LineEnd.NEWLINE),
        ("one line", LineEnd.NEWLINE),
    ]


def test_complete_lines_and_notices_are_never_buffered() -> None:
    pieces = LineAssembler()
    assert join_fragments(pieces, line("one"), line("two", gap="the node was away")) == [
        ("one", LineEnd.NEWLINE),
        ("two", LineEnd.NEWLINE),
    ]
    held, notice = line("half", ending=LineEnd.PIECE), LogItem()
    assert join_fragments(pieces, held) == []
    assert list(pieces.assemble(notice)) == [notice]
    assert list(pieces.flush_partial_lines((TaskId("t2"), held.stream))) == []
    assert join_fragments(pieces, line(" a line")) == [("half a line", LineEnd.NEWLINE)]


def test_incomplete_line_is_emitted_at_gap_or_flush() -> None:
    pieces = LineAssembler()
    broken, after = line("half", ending=LineEnd.PIECE), line("next", gap="the node was away")
    assert join_fragments(pieces, broken, after) == [("half", LineEnd.NOTHING), ("next", LineEnd.NEWLINE)]
    assert join_fragments(pieces, broken) == []
    (left,) = pieces.flush_partial_lines((broken.task_id, broken.stream))
    assert left.line == evolve(broken, ending=LineEnd.NOTHING)


def test_a_line_past_the_limit_is_shown_in_parts(monkeypatch) -> None:
    monkeypatch.setattr(log_lines, "LINE_BYTES_MAX", 6)
    parts = [line("abc", ending=LineEnd.PIECE)] * 3
    assert join_fragments(LineAssembler(), *parts, line("d")) == [("abcabc", LineEnd.PIECE), ("abcd", LineEnd.NEWLINE)]


@given(st.lists(st.text("ab\u00e4 ", max_size=4), min_size=1), st.text("ab\u00e4", max_size=2))
def test_search_returns_complete_matching_lines_in_order(lines: list[str], text: str) -> None:
    found = filter_lines("\n".join(lines).encode(), text)
    kept = [line for line in lines if text in line]
    assert found == ("\n".join(kept).encode() if kept else None)
