"""Checks that the keystroke benchmark synchronizes with its shell regardless of when the prompt appears."""

from __future__ import annotations

import pytest

from benchmarks import keys

SHELLS = {
    "at once": "exec sh",
    "after the first line was typed": "sleep 0.5; exec sh",
    "without a prompt": "sleep 0.5; PS1= exec sh",
    "with the typed key in its prompt": "sleep 0.5; PS1='box# ' exec sh",
}


@pytest.mark.filterwarnings("ignore:.*forkpty:DeprecationWarning")
@pytest.mark.parametrize("shell", SHELLS)
def test_keystrokes_are_timed_regardless_of_prompt_timing(shell, monkeypatch):
    monkeypatch.setattr(keys, "START_S", 20.0)
    typist = keys.Typist(["sh", "-c", SHELLS[shell]])
    assert len(typist.times(3)) == 3
    typist.close()
