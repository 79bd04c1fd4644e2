"""The fields of a task's container. Clients see every runtime as a container. See `service.py`."""

from __future__ import annotations

from attrs import evolve, frozen

from swarm.docker_api.fields.converters import (
    COUNT_TEXT,
    DURATION,
    HOSTS,
    MAP,
    MAYBE,
    MAYBE_DURATION,
    NUMBER,
    SWITCH,
    TEXT,
    TEXTS,
    ULIMITS,
    FileId,
    Privileges,
    ShownOnly,
    Words,
    choice,
    constant,
    unsigned,
)
from swarm.docker_api.fields.table import Field, Items, Json, NameTranslator, Plain, Section, nested
from swarm.docker_api.json_field import Came
from swarm.model.rules.containers import TMPFS_MODE_MAX
from swarm.model.specs import (
    CREATED,
    NONRECURSIVE,
    PROPAGATIONS,
    ContainerSpec,
    FileUse,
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

PROCESS = "process.invalid/"
"""The image of a plain process begins with this host, which cannot exist. So no engine ever pulls it."""
GENERIC = ".invalid/runtime"
"""The image of a task for another executor ends with this, behind the executor's kind."""

UNSHOWN = "unshown.invalid/service"
"""The image in lists of a service that cannot be shown."""

# --- parts of a container ------------------------------------------------------------------------------------------
HEALTH = Section(
    (
        Field("Test", "test", TEXTS),
        Field("Interval", "interval_s", DURATION),
        Field("Timeout", "timeout_s", DURATION),
        Field("StartPeriod", "start_period_s", DURATION),
        Field("StartInterval", "start_interval_s", DURATION),
        Field("Retries", "retries", NUMBER),
    ),
    first=HealthCheck(),
)


def _word(word: str) -> Words:
    """An option of a mount that is a switch in JSON."""
    return Words(frozenset((word,)), bool, lambda came: [word] if came.switch() else [])


MOUNT = Section(
    (
        Field("Type", "type", choice(MountType.BIND)),
        Field("Source", "source", TEXT),
        Field("Target", "target", TEXT),
        Field("ReadOnly", "read_only", SWITCH),
        Field("Consistency", "", constant(None, "default", "consistent", "cached", "delegated")),
        nested(
            "BindOptions",
            Field(
                "Propagation",
                "options",
                Words(
                    frozenset(PROPAGATIONS),
                    lambda words: words[-1] if words else "",
                    lambda came: [came.text()] if came.text() else [],
                ),
            ),
            Field("NonRecursive", "options", _word(NONRECURSIVE)),
            Field("CreateMountpoint", "options", _word(CREATED)),
        ),
        nested(
            "VolumeOptions",
            Field("NoCopy", "options", _word("nocopy")),
            Field("Subpath", "subpath", TEXT),
            Field("Labels", "labels", MAP),
            nested("DriverConfig", Field("Name", "driver", TEXT), Field("Options", "driver_options", MAP)),
        ),
        nested(
            "TmpfsOptions",
            Field("SizeBytes", "tmpfs_size_bytes", NUMBER),
            Field("Mode", "tmpfs_mode", unsigned(TMPFS_MODE_MAX)),
            Field(
                "Options",
                "options",
                Words(
                    frozenset(("exec", "noexec")),
                    lambda words: [[word] for word in words],
                    lambda came: ["=".join(item.texts()) for item in came.items()],
                ),
            ),
        ),
    ),
    first=Mount(""),
)


@frozen
class FileTarget:
    """The name under which a task finds a file. An empty `target` means the file's own name."""

    def show(self, value: FileUse, names: NameTranslator) -> Json:
        return value.target or value.name

    def read(self, came: Came, present: FileUse, names: NameTranslator) -> FileUse:
        return present if came.text() in ("", self.show(present, names)) else evolve(present, target=came.text())


_MODE = Plain(lambda mode: 0o444 if mode is None else mode, lambda came: 0o444 if came.value is None else came.number())


def _file_section(kind: FileKind) -> Section:
    noun = kind.value.capitalize()
    place = nested(
        "File",
        Field("Name", "", FileTarget()),
        Field("UID", "uid", COUNT_TEXT, always=True),
        Field("GID", "gid", COUNT_TEXT, always=True),
        Field("Mode", "mode", _MODE, always=True),
    )
    return Section(
        (
            Field(f"{noun}ID", "name", FileId(kind)),
            Field(f"{noun}Name", "name", ShownOnly()),
            place,
        ),
        first=FileUse(kind, ""),
    )


@frozen
class FileReferences:
    """The secrets or configs of a task. A file that was there keeps its version."""

    kind: FileKind
    items: Items

    def show(self, value: tuple[FileUse, ...], names: NameTranslator) -> Json:
        return self.items.show([use for use in value if use.kind is self.kind], names)

    def read(self, came: Came, present: tuple[FileUse, ...], names: NameTranslator) -> tuple[FileUse, ...]:
        before = tuple([use for use in present if use.kind is self.kind])
        after = self.items.read(came, before, names)
        return present if after == before else (*[use for use in present if use.kind is not self.kind], *after)


def _files(kind: FileKind) -> FileReferences:
    return FileReferences(kind, Items(_file_section(kind), lambda use: (use.name.casefold(), use.target or use.name)))


# --- runtimes ------------------------------------------------------------------------------------------------------
_COMMON = (
    Field("Env", "runtime.env", TEXTS),
    Field("Dir", "runtime.dir", TEXT),
    Field("User", "runtime.user", TEXT),
    Field("StopSignal", "runtime.stop_signal", TEXT),
    Field("StopGracePeriod", "runtime.stop_grace_s", MAYBE_DURATION, always=True),
    Field("Healthcheck", "runtime.health", HEALTH),
    Field("Secrets", "files", _files(FileKind.SECRET)),
    Field("Configs", "files", _files(FileKind.CONFIG)),
    Field("Isolation", "", constant("default", why="only Windows isolates containers in several ways")),
)
CONTAINER = Section(
    (
        Field("Image", "runtime.image", TEXT, always=True),
        Field("Labels", "runtime.labels", MAP),
        Field("Command", "runtime.command", TEXTS),
        Field("Args", "runtime.args", TEXTS),
        Field("Hostname", "runtime.hostname", TEXT),
        Field("Groups", "runtime.groups", TEXTS),
        Field("TTY", "runtime.tty", SWITCH),
        Field("OpenStdin", "runtime.open_stdin", SWITCH),
        Field("ReadOnly", "runtime.read_only", SWITCH),
        Field("Init", "runtime.init", MAYBE, always=True),
        Field("Hosts", "runtime.hosts", HOSTS),
        Field("CapabilityAdd", "runtime.cap_add", TEXTS),
        Field("CapabilityDrop", "runtime.cap_drop", TEXTS),
        Field("Sysctls", "runtime.sysctls", MAP),
        Field("Ulimits", "runtime.ulimits", ULIMITS),
        Field("OomScoreAdj", "runtime.oom_score_adj", NUMBER),
        Field("Mounts", "runtime.mounts", Items(MOUNT, lambda mount: mount.target)),
        Field("Privileges", "runtime.security_opt", Privileges()),
        nested(
            "DNSConfig",
            Field("Nameservers", "runtime.dns", TEXTS),
            Field("Search", "runtime.dns_search", TEXTS),
            Field("Options", "runtime.dns_options", TEXTS),
        ),
        *_COMMON,
    )
)
PROCESS_FIELDS = Section((Field("Command", "runtime.command", TEXTS), *_COMMON))


@frozen
class Runtime:
    """What a task runs. Clients only know containers, so a process is shown as one."""

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        match value.runtime:
            case ProcessSpec(command=command):
                shown = PROCESS_FIELDS.show_all(value, names)
                program = command[0].rpartition("/")[2].lower() if command else ""
                return {**shown, "Image": f"{PROCESS}{program}", "Command": [*command[:1]], "Args": [*command[1:]]}
            case GenericSpec(kind=kind):
                return {"Image": f"{kind.lower()}{GENERIC}", "Isolation": "default"}
        return CONTAINER.show_all(value, names)

    def read(self, came: Came, present: TaskSpec, names: NameTranslator) -> TaskSpec:
        fields = came.fields()
        image = fields["Image"].text()
        if came.value is None:
            came.refuse("mismatched Runtime and *Spec fields: a service needs a ContainerSpec")
        if image.startswith(UNSHOWN):
            fields["Image"].refuse(
                "this stands for a service that cannot be shown here; change it with swarm svc update"
            )
        if isinstance(present.runtime, GenericSpec):
            shown = f"{present.runtime.kind.lower()}{GENERIC}"
            if image.removesuffix(":latest") != shown:
                fields["Image"].refuse("the runtime of a service cannot change; create another service")
            return present
        if image.removesuffix(":latest").endswith(GENERIC):
            fields["Image"].refuse("services of other executors cannot be created through this API")
        if not image.startswith(PROCESS):
            if not isinstance(present.runtime, ContainerSpec):
                fields["Image"].refuse("a service that runs processes cannot get an image; create another service")
            return _changed(CONTAINER.read(came, present, names), present)
        if not isinstance(present.runtime, ProcessSpec):
            present = evolve(present, runtime=ProcessSpec(()))
        command = [*fields["Command"].texts(), *fields["Args"].texts()]
        rest = {key: value for key, value in came.value.items() if key.lower() not in ("image", "args", "command")}
        return _changed(PROCESS_FIELDS.read(Came({**rest, "Command": command}, came.path), present, names), present)


def _changed(after: TaskSpec, present: TaskSpec) -> TaskSpec:
    return present if after == present else after
