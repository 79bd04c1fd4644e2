"""Declares the `swarm secret` and `swarm config` commands. They are identical, except that only configs have `cat`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, build_context, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

FileName = Annotated[str, typer.Argument(metavar="NAME", help="Secret or config name", autocompletion=completion.files)]
OptionalContent = Annotated[
    str | None,
    typer.Argument(metavar="FILE", help="File with the content, or - for standard input; omit with --driver"),
]
FileNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Secret or config names", autocompletion=completion.files)
]
Content = Annotated[str, typer.Argument(metavar="FILE", help="File with the content, or - for standard input")]
NewContent = Annotated[
    str | None, typer.Argument(metavar="FILE", help="File with the content, or - for standard input")
]
Label = Annotated[list[str] | None, typer.Option("--label", "-l", help="Set a label, NAME=VALUE (repeatable)")]
Template = Annotated[
    str,
    typer.Option(
        "--template-driver",
        help='Template driver; golang expands {{.Task.Slot}}, {{env "NAME"}} and similar for each task',
        autocompletion=completion.complete_choices("golang"),
    ),
]
Driver = Annotated[
    str,
    typer.Option(
        "--driver", help="Secret driver: an engine plugin that provides the content for each task", metavar="NAME"
    ),
]
LabelAdd = Annotated[list[str] | None, typer.Option("--label-add", help="Set a label, NAME=VALUE (repeatable)")]
LabelRemove = Annotated[list[str] | None, typer.Option("--label-rm", help="Remove a label by name (repeatable)")]


@pass_context
def _create_secret(
    context: Context,
    name: FileName,
    file: OptionalContent = None,
    label: Label = None,
    template_driver: Template = "",
    driver: Driver = "",
) -> None:
    from swarm.commands import secrets
    from swarm.model.states import FileKind

    secrets.create(context, FileKind.SECRET, name, file, label or (), template_driver, driver)


@pass_context
def _create_config(
    context: Context, name: FileName, file: Content, label: Label = None, template_driver: Template = ""
) -> None:
    from swarm.commands import secrets
    from swarm.model.states import FileKind

    secrets.create(context, FileKind.CONFIG, name, file, label or (), template_driver)


def _build_command_group(kind: str, create: Callable[..., None], help: str) -> typer.Typer:
    """Build the command group for secrets or for configs."""
    app = typer.Typer(help=help, **GROUP_SETTINGS)

    app.command("create", help=f"Create a {kind} from FILE (- for standard input).")(create)

    @app.command("update", help=f"Update a {kind} from FILE and wait until all services that use it are updated.")
    @pass_context
    def update(
        context: Context,
        wait: WaitOptions,
        name: FileName,
        file: NewContent = None,
        label_add: LabelAdd = None,
        label_rm: LabelRemove = None,
    ) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.update(context, FileKind(kind), name, file, label_add or (), label_rm or (), wait)

    @app.command("ls", help=f"List {kind}s and the services that use them.")
    @pass_list_context
    def ls(context: Context, stale: bool) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.list_files(context, FileKind(kind), stale, now())

    @app.command("inspect", help=f"Display detailed information on {kind}s, without their content.")
    @pass_context
    def inspect(context: Context, names: FileNames) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.inspect(context, FileKind(kind), names)

    @app.command("rm", help=f"Remove {kind}s that no service uses.")
    @pass_context
    def rm(context: Context, names: FileNames) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.remove(context, FileKind(kind), names)

    return app


secret = _build_command_group("secret", _create_secret, "Manage secrets.")
config = _build_command_group("config", _create_config, "Manage configs.")


@config.command("cat")
def config_cat(
    name: FileName,
    version: Annotated[int | None, typer.Option("--version", help="Version to print (default: the latest)")] = None,
    socket: Socket = None,
) -> None:
    """Print the content of a config."""
    from swarm.commands import secrets

    secrets.print_config(build_context(socket), name, version)
