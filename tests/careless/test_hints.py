"""Tests that the careless operator finds the hints that keep data, and follows none that gives data up."""

import pytest
from attrs import evolve

from tests.careless.databases import MARIADB, POSTGRES
from tests.careless.hints import list_hints
from tests.careless.stack_file import StackFile, Storage

PATH = StackFile(POSTGRES, Storage.PATH)


@pytest.mark.parametrize(
    ("text", "changes"),
    [
        ("it is not backed up, unless you set `x-paths: {./dbdata: files}` or `volume`", {"path_kind": "volume"}),
        ("it would start without the data; to keep it, set `name: old` on the volume", {"given_volume_name": "old"}),
        ("to keep using the data, set `PGDATA` to /old, or move the files first", {"location": "/old"}),
        ("to keep using the data, set `PGDATA: /old`", {"location": "/old"}),
    ],
)
def test_setting_is_applied_to_the_file(text, changes):
    assert [hint.file for hint in list_hints(text, PATH)] == [evolve(PATH, **changes)]


def test_option_is_applied_to_the_file():
    (hint,) = list_hints("to keep using the data, set `--datadir=/old`", StackFile(MARIADB, Storage.NAMED))
    assert '"command": ["--datadir", "/old"]' in hint.file.render()


@pytest.mark.parametrize(("prose", "stops_first"), [("first run", False), ("stop the service and run", True)])
def test_database_is_stopped_only_if_the_hint_says_so(prose, stops_first):
    command = "tar -C /srv -c . | swarm volume import shop_dbdata"
    (hint,) = list_hints(f"the volume starts empty; to keep that, {prose} `{command}`", PATH)
    assert (hint.commands, hint.stops_first) == ((command,), stops_first)


@pytest.mark.parametrize(
    "text",
    [
        "to give that data up, run `swarm svc update db --mount-add source=new,target=/data`",
        "to start with an empty volume, run `swarm volume promote data w1 --empty`",
        "to move the data anyway, run `swarm svc update db --yes`",
        "to keep the data, run `swarm volume update data --home NODE`",
        "see `swarm svc why db`",
    ],
)
def test_other_advice_is_ignored(text):
    assert list_hints(text, PATH) == []
