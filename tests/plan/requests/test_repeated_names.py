"""Tests that a name repeated in a request is looked up only once."""

from __future__ import annotations

from unittest.mock import Mock

from swarm.actors.control import what_if
from swarm.model.states import FileKind
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import secrets as secret_requests
from swarm.wire.messages.what_if import RunWhatIf
from tests.plan.requests.deployers import Cluster


def spy_on(monkeypatch, module, name):
    spy = Mock(wraps=getattr(module, name))
    monkeypatch.setattr(module, name, spy)
    return spy


def test_what_if_looks_up_each_node_once(monkeypatch):
    cluster, find_node = Cluster(), Mock()
    monkeypatch.setattr(what_if, "find_node", find_node)
    what_if._build_scenario(cluster.store, RunWhatIf(lost=("a",) * 100, drained=("b",) * 100), cluster.ids)
    assert find_node.call_count == 2


def test_removal_looks_up_each_network_once(monkeypatch):
    find_network = spy_on(monkeypatch, network_requests, "find_network")
    removed, _ = network_requests.remove_networks(Cluster().store, ["shop_back", "SHOP_back"] * 100)
    assert len(removed) == find_network.call_count == 1


def test_removal_describes_each_file_once(monkeypatch):
    file_view = spy_on(monkeypatch, secret_requests, "build_file_view")
    views = secret_requests.describe_files(Cluster().store, FileKind.SECRET, ["blog_db", "BLOG_db"] * 100)
    assert len(views) == file_view.call_count == 1
