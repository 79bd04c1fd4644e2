"""Defines the fields of a task's `ContainerSpec`. Docker clients see every runtime as a container. See `service.py`."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.docker_api.fields.converters import (
    BOOL_CONVERTER,
    DURATION_CONVERTER,
    HOSTS_CONVERTER,
    INT_CONVERTER,
    NUMERIC_STRING_CONVERTER,
    OPTIONAL_BOOL_CONVERTER,
    OPTIONAL_DURATION_CONVERTER,
    STRING_CONVERTER,
    STRING_LIST_CONVERTER,
    STRING_MAP_CONVERTER,
    ULIMITS_CONVERTER,
    FileIdConverter,
    OptionSubsetConverter,
    OutputOnlyConverter,
    PrivilegesConverter,
    make_constant_converter,
    make_enum_converter,
    make_unsigned_converter,
)
from swarm.docker_api.fields.table import (
    FieldMapping,
    Json,
    ListConverter,
    NameTranslator,
    SectionConverter,
    ValueConverter,
    nest_fields,
)
from swarm.docker_api.json_field import JsonField
from swarm.model.plain_fields import PLAIN_FIELDS, PROCESS_FIELDS, FieldKind, PlainField
from swarm.model.rules.containers import TMPFS_MODE_MAX
from swarm.model.specs import (
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    BIND_PROPAGATIONS,
    ContainerSpec,
    FileReference,
    GenericSpec,
    HealthCheck,
    Mount,
    ProcessSpec,
    TaskSpec,
)
from swarm.model.states import (
    FileKind,
    MountType,
)

PROCESS_IMAGE_PREFIX = "process.invalid/"
"""The image prefix for a plain process. It names a registry that cannot exist, so no engine ever pulls the image."""
GENERIC_IMAGE_SUFFIX = ".invalid/runtime"
"""The image suffix for a task of any other executor, appended to the executor's kind."""

PLACEHOLDER_IMAGE = "unshown.invalid/service"
"""The image reported in listings for a service that cannot be rendered."""

# --- parts of a container ------------------------------------------------------------------------------------------
HEALTH_CHECK_SECTION = SectionConverter(
    (
        FieldMapping("Test", "test", STRING_LIST_CONVERTER),
        FieldMapping("Interval", "interval_s", DURATION_CONVERTER),
        FieldMapping("Timeout", "timeout_s", DURATION_CONVERTER),
        FieldMapping("StartPeriod", "start_period_s", DURATION_CONVERTER),
        FieldMapping("StartInterval", "start_interval_s", DURATION_CONVERTER),
        FieldMapping("Retries", "retries", INT_CONVERTER),
    ),
    first=HealthCheck(),
)


def _make_flag_converter(option: str) -> OptionSubsetConverter:
    """Return the converter for a mount option that is a boolean in JSON."""
    return OptionSubsetConverter(
        frozenset((option,)), bool, lambda json_field: [option] if json_field.boolean() else []
    )


MOUNT_SECTION = SectionConverter(
    (
        FieldMapping("Type", "type", make_enum_converter(MountType.BIND)),
        FieldMapping("Source", "source", STRING_CONVERTER),
        FieldMapping("Target", "target", STRING_CONVERTER),
        FieldMapping("ReadOnly", "read_only", BOOL_CONVERTER),
        FieldMapping("Consistency", "", make_constant_converter(None, "default", "consistent", "cached", "delegated")),
        nest_fields(
            "BindOptions",
            FieldMapping(
                "Propagation",
                "options",
                OptionSubsetConverter(
                    frozenset(BIND_PROPAGATIONS),
                    lambda words: words[-1] if words else "",
                    lambda json_field: [json_field.text()] if json_field.text() else [],
                ),
            ),
            FieldMapping("NonRecursive", "options", _make_flag_converter(BIND_NONRECURSIVE)),
            FieldMapping("CreateMountpoint", "options", _make_flag_converter(BIND_CREATE_SOURCE)),
        ),
        nest_fields(
            "VolumeOptions",
            FieldMapping("NoCopy", "options", _make_flag_converter("nocopy")),
            FieldMapping("Subpath", "subpath", STRING_CONVERTER),
            FieldMapping("Labels", "labels", STRING_MAP_CONVERTER),
            nest_fields(
                "DriverConfig",
                FieldMapping("Name", "driver", STRING_CONVERTER),
                FieldMapping("Options", "driver_options", STRING_MAP_CONVERTER),
            ),
        ),
        nest_fields(
            "TmpfsOptions",
            FieldMapping("SizeBytes", "tmpfs_size_bytes", INT_CONVERTER),
            FieldMapping("Mode", "tmpfs_mode", make_unsigned_converter(TMPFS_MODE_MAX)),
            FieldMapping(
                "Options",
                "options",
                OptionSubsetConverter(
                    frozenset(("exec", "noexec")),
                    lambda words: [[word] for word in words],
                    lambda json_field: ["=".join(item.texts()) for item in json_field.items()],
                ),
            ),
        ),
    ),
    first=Mount(""),
)


@frozen
class FileTargetConverter:
    """The converter for the file name under which a task sees a secret or config. An empty `target` means that the name
    of the secret or config is used.
    """

    def show(self, value: FileReference, names: NameTranslator) -> Json:
        return value.target or value.name

    def read(self, json_field: JsonField, current: FileReference, names: NameTranslator) -> FileReference:
        return (
            current
            if json_field.text() in ("", self.show(current, names))
            else evolve(current, target=json_field.text())
        )


_FILE_MODE_CONVERTER = ValueConverter(
    lambda mode: 0o444 if mode is None else mode,
    lambda json_field: 0o444 if json_field.value is None else json_field.number(),
)


def _make_file_section(kind: FileKind) -> SectionConverter:
    noun = kind.value.capitalize()
    file_field = nest_fields(
        "File",
        FieldMapping("Name", "", FileTargetConverter()),
        FieldMapping("UID", "uid", NUMERIC_STRING_CONVERTER, always=True),
        FieldMapping("GID", "gid", NUMERIC_STRING_CONVERTER, always=True),
        FieldMapping("Mode", "mode", _FILE_MODE_CONVERTER, always=True),
    )
    return SectionConverter(
        (
            FieldMapping(f"{noun}ID", "name", FileIdConverter(kind)),
            FieldMapping(f"{noun}Name", "name", OutputOnlyConverter()),
            file_field,
        ),
        first=FileReference(kind, ""),
    )


@frozen
class FileReferencesConverter:
    """The converter for a task's secret or config references. A secret or config that the task already uses stays at
    its current version.
    """

    kind: FileKind
    items: ListConverter

    def show(self, value: tuple[FileReference, ...], names: NameTranslator) -> Json:
        return self.items.show([use for use in value if use.kind is self.kind], names)

    def read(
        self, json_field: JsonField, current: tuple[FileReference, ...], names: NameTranslator
    ) -> tuple[FileReference, ...]:
        before = tuple([use for use in current if use.kind is self.kind])
        after = self.items.read(json_field, before, names)
        return current if after == before else (*[use for use in current if use.kind is not self.kind], *after)


def _make_file_references_converter(kind: FileKind) -> FileReferencesConverter:
    return FileReferencesConverter(
        kind, ListConverter(_make_file_section(kind), lambda use: (use.name.casefold(), use.target or use.name))
    )


# --- runtimes ------------------------------------------------------------------------------------------------------
_CONVERTERS_BY_KIND = {
    FieldKind.TEXT: STRING_CONVERTER,
    FieldKind.INT: INT_CONVERTER,
    FieldKind.BOOL: BOOL_CONVERTER,
    FieldKind.OPTIONAL_BOOL: OPTIONAL_BOOL_CONVERTER,
    FieldKind.TEXT_LIST: STRING_LIST_CONVERTER,
}


def _map_plain_fields(fields: Iterable[PlainField]) -> list[FieldMapping]:
    """Return the mappings for those of the plain fields that Docker's JSON has."""
    sections: dict[str, list[FieldMapping]] = {}
    for field in fields:
        if field.docker:
            section, _, key = field.docker.rpartition(".")
            always = field.kind is FieldKind.OPTIONAL_BOOL
            mapping = FieldMapping(key, f"runtime.{field.path}", _CONVERTERS_BY_KIND[field.kind], always)
            sections.setdefault(section, []).append(mapping)
    top_level = sections.pop("")
    return [*top_level, *(nest_fields(section, *mappings) for section, mappings in sections.items())]


_COMMON_RUNTIME_FIELDS = (
    FieldMapping("Env", "runtime.env", STRING_LIST_CONVERTER),
    FieldMapping("StopGracePeriod", "runtime.stop_grace_s", OPTIONAL_DURATION_CONVERTER, always=True),
    FieldMapping("Healthcheck", "runtime.health", HEALTH_CHECK_SECTION),
    FieldMapping("Secrets", "files", _make_file_references_converter(FileKind.SECRET)),
    FieldMapping("Configs", "files", _make_file_references_converter(FileKind.CONFIG)),
    FieldMapping("Isolation", "", make_constant_converter("default", reason="isolation modes exist only on Windows")),
)
CONTAINER_SECTION = SectionConverter(
    (
        FieldMapping("Image", "runtime.image", STRING_CONVERTER, always=True),
        FieldMapping("Labels", "runtime.labels", STRING_MAP_CONVERTER),
        FieldMapping("Command", "runtime.command", STRING_LIST_CONVERTER),
        FieldMapping("Args", "runtime.args", STRING_LIST_CONVERTER),
        FieldMapping("Hosts", "runtime.hosts", HOSTS_CONVERTER),
        FieldMapping("Sysctls", "runtime.sysctls", STRING_MAP_CONVERTER),
        FieldMapping("Ulimits", "runtime.ulimits", ULIMITS_CONVERTER),
        FieldMapping("Mounts", "runtime.mounts", ListConverter(MOUNT_SECTION, lambda mount: mount.target)),
        FieldMapping("Privileges", "runtime.security_opt", PrivilegesConverter()),
        *_map_plain_fields(PLAIN_FIELDS),
        *_COMMON_RUNTIME_FIELDS,
    )
)
PROCESS_SECTION = SectionConverter(
    (
        FieldMapping("Command", "runtime.command", STRING_LIST_CONVERTER),
        *_map_plain_fields(PROCESS_FIELDS),
        *_COMMON_RUNTIME_FIELDS,
    )
)


@frozen
class RuntimeConverter:
    """The converter for a task's runtime. Docker clients only know containers, so a process is presented as one."""

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        match value.runtime:
            case ProcessSpec(command=command):
                fields = PROCESS_SECTION.show_fields(value, names)
                program = command[0].rpartition("/")[2].lower() if command else ""
                return {
                    **fields,
                    "Image": f"{PROCESS_IMAGE_PREFIX}{program}",
                    "Command": [*command[:1]],
                    "Args": [*command[1:]],
                }
            case GenericSpec(kind=kind):
                return {"Image": f"{kind.lower()}{GENERIC_IMAGE_SUFFIX}", "Isolation": "default"}
        return CONTAINER_SECTION.show_fields(value, names)

    def read(self, json_field: JsonField, current: TaskSpec, names: NameTranslator) -> TaskSpec:
        fields = json_field.fields()
        image = fields["Image"].text()
        if json_field.value is None:
            json_field.refuse("mismatched Runtime and *Spec fields: a service needs a ContainerSpec")
        if image.startswith(PLACEHOLDER_IMAGE):
            fields["Image"].refuse(
                "this image is a placeholder for a service that the Docker API cannot represent; "
                "update the service with `swarm svc update`"
            )
        if isinstance(current.runtime, GenericSpec):
            placeholder = f"{current.runtime.kind.lower()}{GENERIC_IMAGE_SUFFIX}"
            if image.removesuffix(":latest") != placeholder:
                fields["Image"].refuse("the runtime of a service cannot change; create another service")
            return current
        if image.removesuffix(":latest").endswith(GENERIC_IMAGE_SUFFIX):
            fields["Image"].refuse("only container and process services can be created through the Docker API")
        if not image.startswith(PROCESS_IMAGE_PREFIX):
            if not isinstance(current.runtime, ContainerSpec):
                fields["Image"].refuse(
                    "a process service cannot be changed to run a container image; create another service"
                )
            return _reuse_spec_if_equal(CONTAINER_SECTION.read(json_field, current, names), current)
        if not isinstance(current.runtime, ProcessSpec):
            current = evolve(current, runtime=ProcessSpec(()))
        # Only processes get here. They have a single command line, so `Command` and `Args` are joined.
        command = [*fields["Command"].texts(), *fields["Args"].texts()]
        rest = {
            key: value for key, value in json_field.value.items() if key.lower() not in ("image", "args", "command")
        }
        return _reuse_spec_if_equal(
            PROCESS_SECTION.read(JsonField({**rest, "Command": command}, json_field.path), current, names), current
        )


def _reuse_spec_if_equal(new_spec: TaskSpec, current: TaskSpec) -> TaskSpec:
    return current if new_spec == current else new_spec
