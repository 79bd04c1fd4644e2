"""Builds the images of a stack, uploads them to the cluster, and pins the stack's services to them."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from enum import StrEnum
from functools import cache, partial
from importlib import import_module
from pathlib import Path

import yaml
from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.compose.scope import qualify_name
from swarm.commands.compose.stack import DEFAULT_PLATFORM_VARIABLE, Stack
from swarm.commands.services.image_digests import (
    ImageFrom,
    LeftoverImage,
    add_registry_credentials,
    copy_image,
    get_container,
    list_pinned_specs,
    pin_planned_digest,
    resolve_image,
    runs_registry_image,
    uses_login,
)
from swarm.commands.services.image_lookups import start_lookups
from swarm.commands.stacks.unresolved_tags import report_unresolved_tags
from swarm.model.hidden import HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH, get_registry_auth, replace_registry_auth
from swarm.model.image import add_default_tag, format_image_name, is_immutable_reference, to_familiar_name
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListNodes, UpdateService

COMPOSE_PLUGIN = ("docker", "compose")
COMPOSE_PROGRAM = ("docker-compose",)
COMPOSE_INCLUDE_VERSION = (2, 20)
"""The Compose release that added `include`. An override file is harmless before it, but can conflict with an included
service. Default image names have had their present form since before this release.
"""
STDERR_FD = 2
"""The destination of the builder's output. Standard output is reserved for the result, which may be JSON."""
LOGIN_CHECK_TIMEOUT_S = 20.0
"""Seconds to wait for a manager to compare registry credentials with the stored credentials. The timeout is long enough
for a leader election.
"""


class ResolveImagePolicy(StrEnum):
    """Specifies when to query the registry for the current digest of a tag."""

    ALWAYS = "always"
    CHANGED = "changed"
    """Resolve only if the service's image name has changed."""
    NEVER = "never"
    AUTO = "auto"
    """Like ALWAYS, except that a database keeps its digest for as long as its image name is unchanged."""


def pin_images(
    context: Context,
    stack: Stack,
    services: Sequence[Service],
    *,
    resolve: ResolveImagePolicy,
    with_auth: bool,
    build: bool,
    plan: bool,
    databases: Collection[str] = (),
) -> Stack:
    """Return the stack with its images uploaded and pinned, and with registry credentials added if `with_auth` is set.

    `services` are the services that the cluster stores now. With `build`, the caller must have run `build_images` if
    `should_build` says so. With `plan`, nothing is uploaded. `databases` names the services with exclusive data.
    Exit with an error if the deploy relies on a lookup that has failed.
    """
    if with_auth:
        stack = evolve(stack, services=tuple(map(add_registry_credentials, stack.services)))
    failures: dict[str, str] = {}
    with _share_exports(context, stack):
        resolved = tuple(_resolve_images(context, stack, services, resolve, build, plan, failures))
    if resolve is ResolveImagePolicy.AUTO:
        resolved = tuple(_keep_database_images(stack, resolved, services, databases))
    is_strict = resolve is ResolveImagePolicy.ALWAYS
    report_unresolved_tags(resolved, services, failures, stack.built, is_strict=is_strict, plan=plan)
    stack = evolve(stack, services=resolved)
    if with_auth:
        stack = evolve(stack, services=tuple(_omit_unchanged_logins(context, stack, services)))
    return stack


def prepare_pinning(context: Context, stack: Stack, services: Sequence[Service], resolve: ResolveImagePolicy) -> None:
    """Do the parts of `pin_images` that need no build: start the registry lookups, and load the code for uploads.

    Only the tags that came from a registry before are looked up, because the name of a build must not reach Docker Hub.
    """
    stored, built = {service.spec.name: service.spec for service in services}, _list_built_images(stack)
    if built and uses_login(context):
        import_module("swarm.commands.services.image_upload")
        import_module("swarm.executors.docker.connection.client")
    if resolve in (ResolveImagePolicy.AUTO, ResolveImagePolicy.ALWAYS):
        start_lookups(
            get_container(spec)
            for spec in stack.services
            if not is_immutable_reference(image := get_image(spec))
            and add_default_tag(image) not in built
            and runs_registry_image(stored.get(spec.name, spec), image)
        )


def _list_built_images(stack: Stack) -> list[str]:
    return [add_default_tag(get_image(spec)) for spec in stack.services if spec.name in stack.built]


def _share_exports(context: Context, stack: Stack) -> AbstractContextManager[object]:
    if not uses_login(context) or not stack.built:
        return nullcontext()
    from swarm.commands.services.image_upload import share_exports  # Slow: loads the Docker client.

    return share_exports(context, _list_built_images(stack))


def should_build(context: Context, *, plan: bool) -> bool:
    """Return whether `--build` runs the builds.

    A dry run from a login builds, because only the result shows what would change and whether a node can run it. A dry
    run on a node does not, because a build moves a tag that the node's tasks may use.
    """
    return not plan or uses_login(context)


def _resolve_images(
    context: Context,
    stack: Stack,
    services: Sequence[Service],
    resolve: ResolveImagePolicy,
    build: bool,
    plan: bool,
    failures: dict[str, str],
) -> Iterator[ServiceSpec]:
    """Yield the stack's service specs, with current image digests added. Each image is resolved once.

    `failures` collects the error of each failed lookup, by image name with its tag.
    """
    images = {spec.name: add_default_tag(get_container(spec).image) for spec in stack.services}
    stored = {service.spec.name: service.spec for service in services if service.spec.name in images}
    # A service without a `build` section may use the image that another service builds.
    built = _list_built_images(stack)
    resolved: dict[str, ServiceSpec] = {}
    silent: set[str] = set()
    leftovers: set[str] = set()
    for spec in stack.services:
        image, before = images[spec.name], stored.get(spec.name)
        is_new = before is None or format_image_name(get_image(before)) != image
        # A fresh build is deployed regardless of `--resolve-image`, which only concerns registries.
        is_fresh = build and image in built and not is_immutable_reference(get_container(spec).image)
        if is_fresh or (is_new if resolve is ResolveImagePolicy.CHANGED else resolve is not ResolveImagePolicy.NEVER):
            running = [it for it in stored.values() if runs_registry_image(it, image)]
            if image not in resolved and is_fresh:
                resolved[image] = _pin_fresh_build(context, spec, plan)
            elif image not in resolved:
                needs_build = image in built and not running
                # A missing build ends the deploy, so the reason is printed at once.
                on_note = None if needs_build else partial(failures.__setitem__, image)
                facts = {"has_build_section": image in built, "is_from_registry": bool(running)}
                users = _list_image_users(stack, services, image)
                try:
                    pinned = resolve_image(context, spec, silent, "", on_note, plan_only=plan, running=users, **facts)
                except LeftoverImage as leftover:
                    output.note(f"note: {leftover}{', or deploy with --build' if image in built else ''}")
                    pinned = leftover.running
                    leftovers.add(image)
                resolved[image] = _require_earlier_build(stack, pinned, plan) if needs_build else pinned
            # After a failed lookup, a service without a digest to keep gets that of one that stays on the tag.
            # The failure is then reported for that one.
            staying = [it for it in running if images[it.name] == image]
            lacks_digest = image in failures and is_new and before not in staying
            source = staying[0] if staying and lacks_digest else resolved[image]
            keeps_own = image in leftovers and before is not None and list_pinned_specs([before], image)
            spec = copy_image(spec, stored[spec.name] if keeps_own else source)
        yield spec


def _list_image_users(stack: Stack, services: Sequence[Service], image: str) -> list[ServiceSpec]:
    """Return the stored specs to check an image against, to find out whether it is a leftover.

    These are the services that use the image's tag both now and in the Compose file. If there are none, they are the
    stack's other services with that tag, which may have been renamed or left out of a partial deploy.
    """
    names = {spec.name for spec in stack.services if add_default_tag(get_image(spec)) == image}
    pinned = list_pinned_specs((service.spec for service in services), image)
    return [it for it in pinned if it.name in names] or [
        it for it in pinned if it.labels.get(STACK_LABEL) == stack.name
    ]


def _keep_database_images(
    stack: Stack, resolved: Sequence[ServiceSpec], services: Sequence[Service], databases: Collection[str]
) -> Iterator[ServiceSpec]:
    """Yield the resolved specs, with the stored digest wherever a database's tag has moved.

    The other services with that tag stay too, so that a migration or a dump never runs a newer version than its server.
    That also holds if the deploy leaves the server out. An image that the stack builds, or that the file pins, is the
    user's own choice and is always deployed.
    """
    tags = {
        spec.name: to_familiar_name(image)
        for spec in stack.services
        if not is_immutable_reference(image := get_image(spec))
    }
    built = {tags.get(name) for name in stack.built}
    left_out = [service.spec for service in services if service.spec.name in stack.left_out]
    tags |= {spec.name: to_familiar_name(format_image_name(get_image(spec))) for spec in left_out}
    unchanged = {
        spec.name: spec
        for spec in (service.spec for service in services)
        if spec.name in tags and tags[spec.name] == to_familiar_name(format_image_name(get_image(spec)))
    }
    held = {tags[name]: spec for name, spec in unchanged.items() if name in databases and tags[name] not in built}
    for spec in resolved:
        if (database := held.get(tags.get(spec.name, ""))) is not None:
            kept = unchanged.get(spec.name, database)
            if get_image(spec).partition("@")[2] not in ("", get_image(kept).partition("@")[2]):
                output.note(
                    f"note: {spec.name} keeps its image although {tags[spec.name]} has moved, because an update would "
                    f"restart {database.name} on its data; to take the new image, deploy with --resolve-image always"
                )
            spec = copy_image(spec, kept)
        yield spec


def _pin_fresh_build(context: Context, spec: ServiceSpec, plan: bool) -> ServiceSpec:
    """Return the spec pinned to the image that `--build` has produced. No registry is asked."""
    if not should_build(context, plan=plan):
        output.note(f"note: --plan does not build on a node, so it assumes that {get_container(spec).image} changes")
        return pin_planned_digest(spec)
    return resolve_image(context, spec, set(), ImageFrom.HERE, plan_only=plan)


def _require_earlier_build(stack: Stack, spec: ServiceSpec, plan: bool) -> ServiceSpec:
    """Return the spec of a service that has a `build` section, pinned to a digest. Exit with an error if its image
    exists nowhere. A dry run only warns, because it often runs before the build.
    """
    image = get_container(spec).image
    if "@" in image:
        return spec
    text = f"found no build of image {image} on this machine, in its registry or in the cluster"
    build_command = f"`docker compose -p {stack.name} build`"
    if not plan:
        exit_with_error(text, hint=f"add --build, or run {build_command} if you have not built it yet")
    output.note(f"warning: {text}; the deploy will fail unless you run {build_command} or add --build")
    return pin_planned_digest(spec)


def _omit_unchanged_logins(context: Context, stack: Stack, services: Sequence[Service]) -> Iterator[ServiceSpec]:
    """Yield the stack's service specs, omitting registry credentials that the cluster already stores but hides from
    this user.

    The command cannot read hidden credentials, so it asks a manager to compare them. A service that is deployed without
    credentials keeps its stored credentials.
    """
    stored = {service.spec.name: service for service in services}
    for spec in stack.services:
        service, login = stored.get(spec.name), get_registry_auth(spec)
        is_hidden = service is not None and get_registry_auth(service.spec) == HIDDEN_REGISTRY_AUTH
        yield (
            replace_registry_auth(spec, "")
            if service and login and is_hidden and _has_registry_login(context, service, login)
            else spec
        )


def _has_registry_login(context: Context, service: Service, login: str) -> bool:
    request = UpdateService(service.id, service.version, replace_registry_auth(service.spec, login), plan_only=True)
    try:
        return (
            get_registry_auth(context.ask_or_raise(request, LOGIN_CHECK_TIMEOUT_S).service.spec)
            == UNCHANGED_REGISTRY_AUTH
        )
    except SwarmError:
        return False  # Sending the login again is harmless, and the update reports any lasting error.


def find_build_platform(context: Context, stack: Stack) -> str:
    """Return the platform to build for, or an empty string to leave the choice to the Compose file and the builder."""
    if not uses_login(context) or not stack.built:
        return ""  # On a node, the builder's default is right: if all nodes share a platform, it is this node's.
    from swarm.plan.images.variants import choose_build_platform, list_node_platforms

    nodes = list_node_platforms(view.node for view in context.ask(ListNodes()))
    return choose_build_platform(nodes, stack.build_platforms)


def build_images(
    stack: Stack,
    files: Sequence[str],
    environment: Mapping[str, str] | None = None,
    flags: Sequence[str] = (),
    platform: str = "",
    meanwhile: Callable[[], None] = lambda: None,
) -> None:
    """Build the stack's images under the names that the stack expects. Exit with an error if that fails.

    `environment` holds the variables that the files were read with, if env files have replaced `.env`. `flags` are
    passed to `docker compose build`. `platform` applies to the services that name none. `meanwhile` is called while the
    builder runs.
    """
    if "-" in files:
        exit_with_error("--build needs a file: standard input has already been read")
    variables = {
        # A provenance attestation holds the time of the build. With the containerd store, it would give an unchanged
        # image a new digest, and every deploy on a node would replace the tasks.
        "BUILDX_NO_DEFAULT_ATTESTATIONS": "1",
        **(os.environ if environment is None else environment),
        # In compatibility mode, Compose names an image `shop_web`, and an older `shop-web` would be deployed.
        "COMPOSE_COMPATIBILITY": "false",
    }
    defaults = {DEFAULT_PLATFORM_VARIABLE: platform} if platform else {}
    compose = _find_compose_command()
    with (
        _write_image_name_override(stack, files, compose) as overrides,
        nullcontext(()) if environment is None else _hide_dotenv(compose) as env_options,
    ):
        file_options = (word for file in (*files, *overrides) for word in ("-f", file))
        command = [*compose, "-p", stack.name.lower(), *file_options, *env_options, "build", *flags]
        output.note(" ".join(["$", *map("=".join, defaults.items()), *command]))
        with subprocess.Popen(command, env=variables | defaults, stdout=STDERR_FD) as builder:
            meanwhile()
    if builder.returncode:
        exit_with_error(f"the images were not built (exit code {builder.returncode}); nothing was deployed")


@contextmanager
def _hide_dotenv(compose: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield the options that keep Compose from reading `.env`.

    They name an empty file instead of the user's env files, whose variables are already in the environment. Those files
    may be pipes that cannot be read again, and Compose 1 accepts only one.
    """
    if not _is_old_compose(compose):
        yield ("--env-file", os.devnull)
        return
    with tempfile.NamedTemporaryFile(prefix="swarm-empty-", suffix=".env") as file:  # Compose 1 needs a regular file.
        yield ("--env-file", file.name)


@contextmanager
def _write_image_name_override(stack: Stack, files: Sequence[str], compose: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield a temporary Compose file that spells out the default image names, or no file if Compose needs none.

    Compose 1 and the first releases of Compose 2 name a build `shop_web` instead of `shop-web`. The file is
    preferred to tagging the result, because the build then leaves an unrelated image named `shop_web` alone.
    """
    services = {}
    for spec in stack.services:
        image = get_container(spec).image
        key = image.removeprefix(f"{stack.name.lower()}-")
        if spec.name in stack.built and key != image and qualify_name(stack.name, key) == spec.name:
            services[key] = {"image": image}
    if not services or not _is_old_compose(compose):
        yield ()
        return
    with tempfile.NamedTemporaryFile("w", prefix="swarm-image-names-", suffix=".json") as file:
        # Compose before 1.27 refuses files whose format versions differ, and takes a missing one for version 1.
        version = _read_format_version(files[0])
        json.dump({**({"version": version} if version else {}), "services": services}, file)
        file.flush()
        yield (file.name,)


def _read_format_version(path: str) -> str:
    """Return the `version` key of a Compose file, or an empty string if it has none or cannot be read."""
    try:
        document = yaml.load(Path(path).read_bytes(), yaml.BaseLoader)
    except (OSError, yaml.YAMLError):
        return ""  # Compose reads the file too, and reports the error.
    return str(document.get("version", "")) if isinstance(document, dict) else ""


def _is_old_compose(compose: Sequence[str]) -> bool:
    """Return True if Compose reports a version before `COMPOSE_INCLUDE_VERSION`."""
    version = re.match(rb"v?(\d+)\.(\d+)", _ask_compose_version(tuple(compose)).stdout)
    return version is not None and (int(version[1]), int(version[2])) < COMPOSE_INCLUDE_VERSION


@cache
def _ask_compose_version(compose: tuple[str, ...]) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([*compose, "version", "--short"], capture_output=True, check=False)


def _find_compose_command() -> tuple[str, ...]:
    """Return the command that runs Docker Compose on this host."""
    if shutil.which(COMPOSE_PLUGIN[0]) and not _ask_compose_version(COMPOSE_PLUGIN).returncode:
        return COMPOSE_PLUGIN
    if not shutil.which(COMPOSE_PROGRAM[0]):
        hint = (
            "install Docker Compose, or run `docker build -t STACK-SERVICE DIRECTORY` for each service and deploy "
            "without --build"
        )
        exit_with_error("--build needs Docker Compose, which is not installed here", hint=hint)
    return COMPOSE_PROGRAM
