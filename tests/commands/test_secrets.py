"""Where a secret that was typed is read from, what is said when there is none, and that no object of ours shows one."""

from __future__ import annotations

import inspect
import pkgutil
from collections.abc import Iterator
from importlib import import_module

import attrs
import pytest

import swarm
from swarm.commands.common.context import read_secret

PUBLIC = {
    "root_certificate", "root_pem", "certificate_pem", "pem", "csr_pem", "number", "query", "raw",
    "certificate", "cross_certificate",
    "GenericSpec.payload", "Header.nonce", "LogLine.data", "TaskLogLine.data", "Address.data", "File.data",
    # The tokens of volume generations identify data, and grant nothing.
    "Generation.token", "Promotion.token", "LostData.token", "Deletion.token", "DirectoryView.token", "PromoteDirectory.token",
    "SetAsideTask.token", "SupersedeTask.token", "DeleteTask.token",
}  # fmt: skip
"""Bytes that everybody may read, and those that a reader of logs or specs has asked for."""


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "--token is empty; give it as --token -, @FILE or SWARM_TOKEN"),
        ("@/nowhere", "--token @/nowhere: No such file"),
    ],
)
def test_a_secret_that_is_not_there_is_wrong_usage(text: str, says: str, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        read_secret(text, "SWARM_TOKEN", "--token")
    assert ended.value.code == 2
    assert says in capfd.readouterr().err


def classes() -> Iterator[type]:
    for module in pkgutil.walk_packages(swarm.__path__, "swarm."):
        if not module.name.startswith("swarm.testing") and not module.name.endswith("__main__"):
            found = vars(import_module(module.name)).values()
            yield from (it for it in found if inspect.isclass(it) and attrs.has(it) and it.__module__ == module.name)


def test_what_may_be_secret_is_in_no_repr() -> None:
    """Errors and logs show objects. Bytes are secret unless they are known not to be; texts by their names."""
    shown = [
        f"{cls.__name__}.{field.name}"
        for cls in classes()
        for field in attrs.fields(cls)
        if field.repr
        and ("bytes" in str(field.type) or field.name in ("token", "nonce", "registry_auth", "secret", "passphrase"))
    ]
    assert [name for name in shown if not {name, name.partition(".")[2]} & PUBLIC] == []
