"""Reads the registry credentials that `docker login` has stored on this host.

Credentials are reread every time because they get renewed; some registries expire them after 12 hours. Only the entry
for the image's registry is read, so a malformed entry for another registry does no harm. The lookup order is the same
as for `docker`: the DOCKER_AUTH_CONFIG variable, credential helpers, then `config.json`.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping
from typing import Any, TypeAlias

from swarm.executors.base import ExecutorError

EngineAuthConfig: TypeAlias = "dict[str, Any]"
"""An `AuthConfig` object of the Engine API. An empty dict means no credentials."""

AUTH_CONFIG_VARIABLE = "DOCKER_AUTH_CONFIG"
CREDENTIAL_HELPER_PREFIX = "docker-credential-"


def load_registry_credentials(image: str) -> EngineAuthConfig:
    """Return the credentials for an image's registry. Blocks while a credential helper runs.

    Raises `ExecutorError` if they cannot be read.
    """
    from docker import auth
    from docker.errors import DockerException
    from docker.utils.config import load_general_config

    try:
        registry, _ = auth.resolve_repository_name(image.partition("@")[0])
    except DockerException as error:
        raise ExecutorError(str(error)) from None
    in_variable = find_credentials_in_auths(_read_auth_config_variable().get("auths"), registry)
    if in_variable:
        return in_variable
    config = load_general_config()
    if not isinstance(config, dict):
        return {}
    return _query_credential_helper(config, registry) or find_credentials_in_auths(config.get("auths"), registry)


def find_credentials_in_auths(entries: object, registry: str) -> EngineAuthConfig:
    """Return a registry's credentials from the `auths` section of a configuration. Raises `ExecutorError` if the entry
    is malformed.
    """
    from docker import auth

    if not isinstance(entries, dict):
        return {}
    names = [name for name in entries if name == registry]
    names += [name for name in entries if auth.resolve_index_name(name) == registry]
    return _parse_auth_entry(names[0], entries[names[0]]) if names else {}


def _parse_auth_entry(name: str, entry: object) -> EngineAuthConfig:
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
                f"the credentials for {name} are not a base64-encoded USER:PASSWORD pair; run `docker login {name}` to renew them"
            ) from None
    if not user:
        return {}
    return {"username": user, "password": password, "email": entry.get("email"), "serveraddress": name}


def _read_auth_config_variable() -> Mapping[str, Any]:
    try:
        config = json.loads(os.environ.get(AUTH_CONFIG_VARIABLE) or "{}")
    except ValueError:
        config = None
    if not isinstance(config, dict):
        raise ExecutorError(f"the variable {AUTH_CONFIG_VARIABLE} is not a JSON object")
    return config


def _query_credential_helper(config: Mapping[str, Any], registry: str) -> EngineAuthConfig:
    """Return the credentials from the registry's credential helper. Return an empty dict if no helper is configured or
    the helper has no credentials for the registry.
    """
    from docker import auth
    from docker.errors import DockerException

    helpers = config.get("credHelpers")
    auth_config = auth.AuthConfig(
        {"credsStore": config.get("credsStore"), "credHelpers": helpers if isinstance(helpers, dict) else {}}
    )
    name = auth_config.get_credential_store(registry)
    if not name:
        return {}
    if shutil.which(f"{CREDENTIAL_HELPER_PREFIX}{name}") is None:
        raise ExecutorError(
            f"the credential helper {CREDENTIAL_HELPER_PREFIX}{name} is configured in Docker's config.json but is not installed"
        )
    try:
        return auth_config.resolve_authconfig(registry) or {}
    except (DockerException, ValueError, KeyError) as error:
        raise ExecutorError(f"the credential helper {CREDENTIAL_HELPER_PREFIX}{name} failed: {error}") from None
