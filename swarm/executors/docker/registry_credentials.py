"""Reads the registry logins that `docker login` has stored on this machine.

They are read each time, because they get renewed: some registries let them expire after 12 hours. Only the entry of the
image's own registry is read, so a broken one of another registry does no harm. The places are the same as for `docker`:
the variable DOCKER_AUTH_CONFIG, credential helpers, then `config.json`.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping
from typing import Any, TypeAlias

from swarm.executors.base import ExecutorError

Login: TypeAlias = "dict[str, Any]"
"""An `AuthConfig` of the Engine API; empty for none."""

VARIABLE = "DOCKER_AUTH_CONFIG"
HELPER_PREFIX = "docker-credential-"


def login_for(image: str) -> Login:
    """The login for an image's registry. Blocks while a credential helper runs.

    Raises `ExecutorError` when it cannot be read.
    """
    from docker import auth
    from docker.errors import DockerException
    from docker.utils.config import load_general_config

    try:
        registry, _ = auth.resolve_repository_name(image.partition("@")[0])
    except DockerException as error:
        raise ExecutorError(str(error)) from None
    in_variable = login_in(_variable().get("auths"), registry)
    if in_variable:
        return in_variable
    config = load_general_config()
    if not isinstance(config, dict):
        return {}
    return _from_helper(config, registry) or login_in(config.get("auths"), registry)


def login_in(entries: object, registry: str) -> Login:
    """The login for a registry in the `auths` of a configuration. Raises `ExecutorError` when the entry is broken."""
    from docker import auth

    if not isinstance(entries, dict):
        return {}
    names = [name for name in entries if name == registry]
    names += [name for name in entries if auth.resolve_index_name(name) == registry]
    return _login(names[0], entries[names[0]]) if names else {}


def _login(name: str, entry: object) -> Login:
    from docker import auth

    if not isinstance(entry, dict):
        return {}
    if entry.get("identitytoken"):
        return {"IdentityToken": entry["identitytoken"]}
    user, password = entry.get("username"), entry.get("password")
    if entry.get("auth"):
        try:
            user, password = auth.decode_auth(entry["auth"])
        except (ValueError, AttributeError, TypeError):
            raise ExecutorError(
                f"the login for {name} is not base64 of USER:PASSWORD; `docker login {name}` renews it"
            ) from None
    if not user:
        return {}
    return {"username": user, "password": password, "email": entry.get("email"), "serveraddress": name}


def _variable() -> Mapping[str, Any]:
    try:
        found = json.loads(os.environ.get(VARIABLE) or "{}")
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise ExecutorError(f"the variable {VARIABLE} is not a JSON object")
    return found


def _from_helper(config: Mapping[str, Any], registry: str) -> Login:
    """The login that the registry's credential helper returns. Empty when the configuration names no helper, or it has
    no login."""
    from docker import auth
    from docker.errors import DockerException

    helpers = config.get("credHelpers")
    found = auth.AuthConfig(
        {"credsStore": config.get("credsStore"), "credHelpers": helpers if isinstance(helpers, dict) else {}}
    )
    name = found.get_credential_store(registry)
    if not name:
        return {}
    if shutil.which(f"{HELPER_PREFIX}{name}") is None:
        raise ExecutorError(
            f"the credential helper {HELPER_PREFIX}{name}, which Docker's config.json names, is not installed"
        )
    try:
        return found.resolve_authconfig(registry) or {}
    except (DockerException, ValueError, KeyError) as error:
        raise ExecutorError(f"the credential helper {HELPER_PREFIX}{name} failed: {error}") from None
