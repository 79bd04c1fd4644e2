"""Tests that shell completion offers existing object names and known flag values, and never an error."""

from __future__ import annotations

import pytest
from click.shell_completion import ShellComplete
from typer.main import get_command

from swarm.actors.control.views import list_names
from swarm.cli import app
from swarm.model.changes import Create
from swarm.model.ids import FileNumber, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import ClusterFile, Network, Node, Revision, Service, Task
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.runtime.errors import SwarmError
from swarm.wire.client import LocalClient, NoDaemon
from swarm.wire.messages.names import GetNames


@pytest.fixture(scope="module")
def view() -> StoreView:
    """Return a store with two services (one in a stack), a task, two nodes with the same hostname, a network, a secret
    and a config.
    """
    run, store = TaskSpec(ProcessSpec(("sleep", "9"))), Store()
    specs = ServiceSpec("web", run), ServiceSpec("shop_db", run, labels={"com.docker.stack.namespace": "shop"})
    made = [
        *(Node(NodeId(letter * 25), description=NodeDescription(hostname="localhost")) for letter in "ab"),
        Network("backend", 1, "10.64.0.0/16"),
        ClusterFile(FileKind.SECRET, "password", FileNumber(1), b"x"),
        ClusterFile(FileKind.CONFIG, "motd", FileNumber(1), b"x"),
        *(Service(ServiceId(spec.name), spec) for spec in specs),
        *(Revision(ServiceId(spec.name), RevisionNumber(1), spec) for spec in specs),
        Task(TaskId("t" * 25), ServiceId("web"), RevisionNumber(1), Slot(1)),
    ]
    results, _ = store.apply([(Create(one),) for one in made], 1)
    assert not any(results)
    return store


def list_completions(*typed: str) -> list[str]:
    """Return the completions offered for the last word."""
    *before, incomplete = typed
    shell = ShellComplete(get_command(app), {}, "swarm", "_SWARM_COMPLETE")
    return [item.value for item in shell.get_completions(before, incomplete)]


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("svc rm ", ["shop_db", "web"]),
        ("svc rm w", ["web"]),
        ("service rm web ", ["shop_db"]),
        ("svc scale w", ["web="]),
        ("svc logs --follow ", ["shop_db", "web"]),
        ("node drain ", ["localhost/aaaaaaaa", "localhost/bbbbbbbb"]),
        ("task ls --service ", ["shop_db", "web"]),
        ("stack rm ", ["shop"]),
        ("network rm ", ["backend"]),
        ("svc create --network ", ["backend"]),
        ("svc create --mode g", ["global", "global-job"]),
        ("svc update web --update-order ", ["stop-first", "start-first"]),
        ("node update a --role ", ["worker", "manager"]),
        ("svc ls --format ", ["table", "json"]),
        ("task inspect ", ["web.1"]),
        ("secret rmm ", ["create", "update", "ls", "inspect", "rm"]),
        ("secret rm ", ["password"]),
        ("config inspect ", ["motd"]),
        ("svc create --secret ", ["password"]),
        ("svc rm --socket /away ", []),
    ],
)
def test_names_and_values_are_completed(
    typed: str, offered: list[str], view: StoreView, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(client: LocalClient, request: GetNames, timeout_s: float) -> tuple[str, ...]:
        if client.path == "/away":
            raise NoDaemon(client.path, "gone")
        assert request.stale
        return list_names(view, request.what)

    monkeypatch.setattr(LocalClient, "ask", ask)
    assert list_completions(*typed.split(" ")) == offered


def test_listing_names_of_an_unknown_kind_is_rejected(view: StoreView) -> None:
    with pytest.raises(SwarmError, match="unknown object kind 'moon'"):
        list_names(view, "moon")
