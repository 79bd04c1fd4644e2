"""A node's state directory: its identity and credentials, and the places of its other data.

    lock            held while the node runs; has its process id
    node.json       `NodeFile`: identity and settings
    pki/roots.pem   the cluster's trust roots
    pki/node.pem    key and certificate in one file, so that one rename replaces both (mode 0600)
    pki/tunnel.json the keys of this node's encrypted tunnels (mode 0600)
    pki/tunnel-nodes.json  the nodes that have answered inside them
    pki/join.json   a join under way: the same key and nonce are used again after a crash
    pki/founding.json  a new cluster's root key, until its first leader has put it into the store
    pki/lock.json   the lock of a manager whose secret files are sealed: see `vault.py`
    raft/           a manager's log, its data key and its member ID; erased on demotion
    left-raft       empty: the member ID in `node.json` no longer counts; a full disk had no room to remove it
    agent/  tasks/  the agent's record of tasks; the executors' files
    swarm.sock      the local socket;  swarm.log  the log of a node that runs in the background

After a crash at any moment, every file is either complete or absent. A directory that the node is leaving has a mark
(`leaving`) until everything is gone. This module never decides what to do with a damaged directory; its errors say
which file is damaged and what helps.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

import cattrs
from attrs import evolve

from swarm.ca.certificates import CertificateError, load_certificates, peer_of
from swarm.ca.credentials import Credentials
from swarm.ca.key_files import DATA_KEY_BYTES, decode_data_keys, decode_identity, encode_data_keys, encode_identity
from swarm.model.ids import NodeId, RaftId
from swarm.plan.networks.tunnels import OwnKey
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import Files, StateDirError, lock_directory, parse_json
from swarm.ports.storage.foreign_files import refuse_foreign
from swarm.ports.storage.node_file import NewerFormat, NodeFile, decode_node, encode_node
from swarm.ports.storage.paths import LEAVING_FILE, LEFT_RAFT_FILE, NODE_FILE, SOCKET_NAME, state_dir_flag
from swarm.ports.storage.pending_state import (
    Founding,
    PendingJoin,
    decode_founding,
    decode_join,
    encode_founding,
    encode_join,
    new_join,
)
from swarm.ports.storage.vault import Vault
from swarm.runtime.errors import ErrorCode

ROOTS_FILE, IDENTITY_FILE, JOIN_FILE = "pki/roots.pem", "pki/node.pem", "pki/join.json"
FOUNDING_FILE = "pki/founding.json"
TUNNEL_FILE, TUNNEL_NODES_FILE = "pki/tunnel.json", "pki/tunnel-nodes.json"
DATA_KEY_FILE, MEMBER_FILE = "raft/data.key", "raft/member"
SOCKET_PATH_BYTES_MAX = 107
"""The longest path of a unix socket on Linux, in bytes."""
_AFTER_NODE_FILE = ("raft", "agent", "tasks")
"""Created only by a node that has its `node.json`."""
_ERASED = (NODE_FILE, DATA_KEY_FILE, "raft", LEFT_RAFT_FILE, "tasks", "agent", "api", "images", "pki")
"""Erased in this order, and the mark last. Without `node.json`, nothing starts the node at the next boot."""


class StateDir:
    """Typed access to a node's files. Created by `open_state_dir`; the simulator uses it with other `Files`."""

    def __init__(self, files: Files) -> None:
        self._files = self.vault = Vault(files)
        """Every file is read and written through it, since a locked manager's secret files are sealed."""
        if files.read(LEAVING_FILE) is not None:
            self.erase()

    @property
    def root(self) -> Path:
        return self._files.root

    def path(self, name: str) -> Path:
        """The path of `raft`, `agent`, `tasks`, `swarm.sock` or `swarm.log`. Whoever uses a directory creates it, with
        mode 0700."""
        return self._files.root / name

    def close(self) -> None:
        self._files.close()

    # --- identity and settings ------------------------------------------------------------------------------------
    def node(self) -> NodeFile | None:
        """The node's identity and settings; None when the directory belongs to no cluster yet."""
        data = self._files.read(NODE_FILE)
        if data is None:
            return None
        node = self._decode_node(data)
        if self._has_left_raft():
            return evolve(node, raft_id=RaftId(0))
        member = self._files.read(MEMBER_FILE) or b""
        return evolve(node, raft_id=RaftId(int(member))) if member.isdigit() else node

    def require_node(self) -> NodeFile:
        """Like `node`, but raises NOT_FOUND when the directory belongs to no cluster."""
        found = self.node()
        if found is None:
            raise StateDirError(
                ErrorCode.NOT_FOUND,
                f"{self.root} holds no node: make a cluster with `swarm up` or join one with `swarm join`",
            )
        return found

    def require_empty(self) -> None:
        """Raise EXISTS when the directory already belongs to a cluster."""
        found = self.node()
        if found is not None:
            flag = state_dir_flag(self.root)
            raise StateDirError(
                ErrorCode.EXISTS,
                f"{self.root} already belongs to node {found.node_id} of cluster {found.cluster_id}: start it with "
                f"`swarm up{flag}`, take it out of its cluster with `swarm leave{flag}`, or name another directory with "
                "--state-dir",
            )

    def require_new(self) -> None:
        """Raise PRECONDITION when a node ran here whose `node.json` is gone. Founding or joining would overwrite its
        key."""
        if self.node() is None and not set(_AFTER_NODE_FILE).isdisjoint(self._files.names()):
            raise self._damaged(NODE_FILE, "it is missing, and a node's state lies beside it")

    def began_raft(self) -> bool:
        """Whether there is a log, or was about to be one. The node may then hold entries that it acknowledged."""
        return "raft" in self._files.names()

    def save_node(self, node: NodeFile) -> None:
        """Replace `node.json`. PRECONDITION when the directory belongs to another node."""
        before = self.node()
        if before is not None and (before.node_id, before.cluster_id) != (node.node_id, node.cluster_id):
            raise StateDirError(
                ErrorCode.PRECONDITION,
                f"{self.root} belongs to node {before.node_id} of cluster {before.cluster_id}, not to node "
                f"{node.node_id} of cluster {node.cluster_id}",
            )
        if self._has_left_raft():
            # First without a new ID, which the mark would invalidate like the old one.
            self._write_node(evolve(node, raft_id=RaftId(0)))
            self._files.remove(LEFT_RAFT_FILE)
        self._write_node(node)

    def save_member(self, raft_id: RaftId) -> None:
        """Note beside the log which member it belongs to. That counts even if `node.json` is an older copy, which would
        make the node give up its log. A full disk keeps the note out."""
        with suppress(StateDirError):
            if self._files.read(MEMBER_FILE) != (content := str(raft_id).encode()):
                self._files.write(MEMBER_FILE, content)

    # --- credentials ----------------------------------------------------------------------------------------------
    def credentials(self) -> Credentials | None:
        """Certificate, key and roots; None before the first join. Their dates are not checked here."""
        identity, roots = self._files.read(IDENTITY_FILE), self._files.read(ROOTS_FILE)
        if identity is None:
            return None
        if roots is None:
            raise self._damaged(ROOTS_FILE, "it is missing")
        try:
            load_certificates(roots)
        except CertificateError as error:
            raise self._damaged(ROOTS_FILE, str(error)) from None
        try:
            credentials = decode_identity(identity, roots)
            peer = peer_of(credentials.certificate_pem)
        except CertificateError as error:
            raise self._damaged(IDENTITY_FILE, str(error)) from None
        node = self.node()
        if node is not None and (node.node_id, node.cluster_id) != (peer.node_id, peer.cluster_id):
            raise self._damaged(
                IDENTITY_FILE, f"it is of node {peer.node_id} of cluster {peer.cluster_id}, {NODE_FILE} of another"
            )
        return credentials

    def require_credentials(self) -> Credentials:
        """Like `credentials`, but a node without them is reported as damaged."""
        found = self.credentials()
        if found is None:
            raise self._damaged(IDENTITY_FILE, "it is missing")
        return found

    def roots(self) -> bytes:
        """The trust roots, which a locked manager can read too. Empty if they are missing."""
        return self._files.read(ROOTS_FILE) or b""

    def save_credentials(self, credentials: Credentials) -> None:
        """Replace the roots, then key and certificate together.

        A crash in between is harmless as long as new roots still accept the old certificate, which the authority
        ensures.
        """
        self._files.write(ROOTS_FILE, credentials.root_pem, mode=0o644)
        self._files.write(IDENTITY_FILE, encode_identity(credentials.certificate_pem, credentials.key_pem))

    def tunnel_keys(self) -> tuple[OwnKey, ...]:
        """The keys of this node's tunnels, oldest first. None when they are missing or damaged: new ones do as well."""
        data = self._files.read(TUNNEL_FILE)
        try:
            return () if data is None else cattrs.structure(parse_json(data), tuple[OwnKey, ...])
        except (ValueError, TypeError, cattrs.BaseValidationError):
            return ()

    def save_tunnel_keys(self, keys: tuple[OwnKey, ...]) -> None:
        """Replace the stored keys. Raises `StateDirError` if they cannot be written."""
        self._files.write(TUNNEL_FILE, json.dumps(cattrs.unstructure(keys)).encode())

    def tunnel_nodes(self) -> frozenset[NodeId]:
        """The nodes that have answered inside this one's tunnels. None when that is not known."""
        try:
            return frozenset(map(NodeId, parse_json(self._files.read(TUNNEL_NODES_FILE) or b"[]")))
        except (ValueError, TypeError):
            return frozenset()

    def save_tunnel_nodes(self, nodes: frozenset[NodeId]) -> None:
        """Replace these nodes, so that packets to them stay encrypted when the daemon restarts. Raises `StateDirError`
        too."""
        self._files.write(TUNNEL_NODES_FILE, json.dumps(sorted(nodes)).encode())

    def pending_join(self, entropy: Entropy) -> PendingJoin:
        """The key and nonce of an interrupted join, or new ones, which are on disk before they are used."""
        data = self._files.read(JOIN_FILE)
        found = None if data is None else decode_join(data)
        if found is None:  # starting the join again loses nothing
            found = new_join(entropy)
            self._files.write(JOIN_FILE, encode_join(found))
        return found

    def join_done(self) -> None:
        """Forget the pending join."""
        self._files.remove(JOIN_FILE)

    def save_founding(self, founding: Founding) -> None:
        """Keep this until `founded` is called, so that a crash before the first commit loses nothing."""
        self._files.write(FOUNDING_FILE, encode_founding(founding))

    def founding(self) -> Founding | None:
        """What the first leader still has to put into the store. None once that is done, and for nodes that joined."""
        data = self._files.read(FOUNDING_FILE)
        if data is None:
            return None
        try:
            return decode_founding(data)
        except ValueError as error:
            raise self._damaged(FOUNDING_FILE, str(error)) from None

    def founded(self) -> None:
        """Forget the root key here: the store has it."""
        self._files.remove(FOUNDING_FILE)

    # --- a manager's data -----------------------------------------------------------------------------------------
    def data_key(self, entropy: Entropy) -> bytes:
        """The key that seals the Raft log. Created if there is none. PRECONDITION when its file is damaged."""
        return self.data_keys(entropy)[0]

    def data_keys(self, entropy: Entropy) -> tuple[bytes, ...]:
        """The same, and after it the keys that it replaces, which may still seal a part of the log."""
        data = self._files.read(DATA_KEY_FILE)
        if data is None:
            return self._with_data_keys((entropy.bytes(DATA_KEY_BYTES),))
        try:
            return decode_data_keys(data)
        except CertificateError as error:
            raise self._damaged(DATA_KEY_FILE, str(error)) from None

    def add_data_key(self, entropy: Entropy) -> bytes:
        """Begin to replace the data key: a new one, which is durable beside the others on return."""
        return self._with_data_keys((entropy.bytes(DATA_KEY_BYTES), *self.data_keys(entropy)))[0]

    def retire_data_keys(self, entropy: Entropy) -> None:
        """Forget all data keys but the newest: it seals the whole log."""
        self._with_data_keys(self.data_keys(entropy)[:1])

    def erase_raft(self) -> None:
        """Delete a manager's data. The key goes first; without it, the rest is unreadable.

        A member ID that is still in `node.json` is marked as invalid too. An ID without a log would mean that the
        manager had lost its log.
        """
        node = self.node()
        if node is not None and node.raft_id:
            with suppress(StateDirError):
                self._files.write(LEFT_RAFT_FILE, b"")
        with suppress(StateDirError):
            self.vault.forget_generation()
        self._files.remove(DATA_KEY_FILE)
        self._files.remove("raft")
        self.vault.forget_generation()  # if the disk had no room before

    def erase(self) -> None:
        """Delete everything about the cluster. If interrupted, this is completed when the directory is opened again."""
        self._files.write(LEAVING_FILE, b"")
        for name in _ERASED:
            self._files.remove(name)
        self._files.remove(LEAVING_FILE)

    # --- inside ---------------------------------------------------------------------------------------------------
    def _with_data_keys(self, keys: tuple[bytes, ...]) -> tuple[bytes, ...]:
        self._files.write(DATA_KEY_FILE, encode_data_keys(keys))
        return keys

    def _has_left_raft(self) -> bool:
        return self._files.read(LEFT_RAFT_FILE) is not None

    def _write_node(self, node: NodeFile) -> None:
        self._files.write(NODE_FILE, encode_node(node))

    def _decode_node(self, data: bytes) -> NodeFile:
        try:
            return decode_node(data)
        except NewerFormat as error:
            raise StateDirError(ErrorCode.PRECONDITION, f"{self.root / NODE_FILE} {error}: start that one") from None
        except ValueError as error:
            raise self._damaged(NODE_FILE, str(error)) from None

    def _damaged(self, name: str, why: str) -> StateDirError:
        advice = (
            "Restore it from a backup; or erase the directory and join the cluster again with a new token "
            "(then remove this node's old record with `swarm node rm`)"
        )
        if name == DATA_KEY_FILE:
            advice = "Restore it from a backup; or, if other managers have a quorum, erase the directory and join again"
        return StateDirError(
            ErrorCode.PRECONDITION, f"{self.root / name} is damaged: {why}. {advice}", {"path": str(self.root / name)}
        )


def open_state_dir(path: Path) -> StateDir:
    """Lock the directory for this process, and create it if it is missing.

    Raises `StateDirError`: EXISTS when a running node uses it (details: `pid`), DENIED when it cannot be written,
    PRECONDITION when it holds other files or its path is too long for a socket.
    """
    root = path.absolute()
    if len(os.fsencode(root / SOCKET_NAME)) > SOCKET_PATH_BYTES_MAX:
        raise StateDirError(
            ErrorCode.PRECONDITION,
            f"the path {root} is too long: with the socket's name it must fit into {SOCKET_PATH_BYTES_MAX} bytes; "
            "name a shorter one with --state-dir",
        )
    refuse_foreign(root)
    files = lock_directory(root)
    try:
        return StateDir(files)
    except BaseException:
        files.close()
        raise
