"""Output that is followed: pieces become lines, and an interruption repeats none and loses none."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.wire import log_lines
from swarm.wire.log_lines import OVERLAP_S, Pieces, ShownLines, with_text
from swarm.wire.messages.control import LogItem
from swarm.wire.messages.node import TaskLogLine


def line(text: str, at: float = 1.0, task: str = "t1", ending: LineEnd = LineEnd.NEWLINE, gap: str = "") -> TaskLogLine:
    return TaskLogLine(
        task_id=TaskId(task), node_id=NodeId("n1"), stream=Stream.STDOUT, data=text.encode(), at=Instant(at),
        ending=ending, gap=gap,
    )  # fmt: skip


def texts(shown: ShownLines, *lines: TaskLogLine) -> list[str]:
    return [new.data.decode() for each in lines if (new := shown.new(each)) is not None]


@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=30), st.data())
def test_an_interruption_repeats_no_line_and_loses_none(words: list[str], data: st.DataObject) -> None:
    """Lines with the same text and time are counted, not recognized."""
    output = [line(word, at) for at, word in enumerate(words)]
    cut = data.draw(st.integers(1, len(output)))
    shown = ShownLines(has_tail=False)
    first = texts(shown, *output[:cut])
    since = shown.ask_again()
    assert since == max(cut - 1 - OVERLAP_S, 0)
    assert first + texts(shown, *[each for each in output if each.at >= since]) == words


def test_of_several_lines_in_one_item_only_the_new_ones_are_shown() -> None:
    shown = ShownLines(has_tail=False)
    assert texts(shown, line("a\nb")) == ["a\nb"]
    shown.ask_again()
    assert texts(shown, line("a\nb\nc"), line("a")) == ["c", "a"]


def test_lines_that_a_tail_left_out_stay_out() -> None:
    shown = ShownLines(has_tail=True)
    assert texts(shown, line("last", 20.0)) == ["last"]
    shown.ask_again()
    assert texts(shown, line("older", 20.0), line("last", 20.0), line("new", 21.0)) == ["new"]


def test_only_the_newest_lines_are_remembered(monkeypatch) -> None:
    monkeypatch.setattr(log_lines, "REMEMBERED_MAX", 3)
    shown = ShownLines(has_tail=False)
    texts(shown, *[line(str(number), number) for number in range(5)])
    assert shown.count == 3
    assert shown.ask_again() == 2, "older lines could not be told from new ones"


def whole(pieces: Pieces, *lines: TaskLogLine) -> list[tuple[str, LineEnd]]:
    items = [item for each in lines for item in pieces.whole(LogItem(line=each))]
    return [(item.line.data.decode(), item.line.ending) for item in items if item.line is not None]


def test_pieces_are_joined_by_output() -> None:
    first, second = line("one ", ending=LineEnd.PIECE), line("line")
    other = line("another", task="t2")
    assert whole(Pieces(), first, other, second) == [("another", LineEnd.NEWLINE), ("one line", LineEnd.NEWLINE)]


def test_whole_lines_and_what_is_no_line_are_held_back_by_nothing() -> None:
    pieces = Pieces()
    assert whole(pieces, line("one"), line("two", gap="the node was away")) == [
        ("one", LineEnd.NEWLINE),
        ("two", LineEnd.NEWLINE),
    ]
    held, notice = line("half", ending=LineEnd.PIECE), LogItem()
    assert whole(pieces, held) == []
    assert list(pieces.whole(notice)) == [notice]
    assert list(pieces.rest((TaskId("t2"), held.stream))) == []
    assert whole(pieces, line(" a line")) == [("half a line", LineEnd.NEWLINE)]


def test_a_line_whose_rest_is_missing_ends_where_it_broke() -> None:
    pieces = Pieces()
    broken, after = line("half", ending=LineEnd.PIECE), line("next", gap="the node was away")
    assert whole(pieces, broken, after) == [("half", LineEnd.NOTHING), ("next", LineEnd.NEWLINE)]
    assert whole(pieces, broken) == []
    (left,) = pieces.rest((broken.task_id, broken.stream))
    assert left.line == evolve(broken, ending=LineEnd.NOTHING)


def test_a_line_past_the_limit_is_shown_in_parts(monkeypatch) -> None:
    monkeypatch.setattr(log_lines, "LINE_BYTES_MAX", 6)
    parts = [line("abc", ending=LineEnd.PIECE)] * 3
    assert whole(Pieces(), *parts, line("d")) == [("abcabc", LineEnd.PIECE), ("abcd", LineEnd.NEWLINE)]


@given(st.lists(st.text("ab\u00e4 ", max_size=4), min_size=1), st.text("ab\u00e4", max_size=2))
def test_a_search_keeps_whole_lines_in_their_order(lines: list[str], text: str) -> None:
    found = with_text("\n".join(lines).encode(), text)
    kept = [line for line in lines if text in line]
    assert found == ("\n".join(kept).encode() if kept else None)
