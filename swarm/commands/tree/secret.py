"""`swarm secret ...` and `swarm config ...`. Both have the same commands; `config cat` exists for configs only."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, context_of, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

FileName = Annotated[str, typer.Argument(metavar="NAME", help="Its name", autocompletion=completion.files)]
SomeContent = Annotated[
    str | None,
    typer.Argument(metavar="FILE", help="File with the content, or - for standard input; none with --driver"),
]
FileNames = Annotated[list[str], typer.Argument(metavar="NAME...", help="Their names", autocompletion=completion.files)]
Content = Annotated[str, typer.Argument(metavar="FILE", help="File with the content, or - for standard input")]
NewContent = Annotated[
    str | None, typer.Argument(metavar="FILE", help="File with the content, or - for standard input")
]
Label = Annotated[list[str] | None, typer.Option("--label", "-l", help="Label, NAME=VALUE (repeatable)")]
Template = Annotated[
    str,
    typer.Option(
        "--template-driver",
        help='golang: each task gets it with {{.Task.Slot}}, {{env "NAME"}} and the like expanded',
        autocompletion=completion.one_of("golang"),
    ),
]
Driver = Annotated[
    str, typer.Option("--driver", help="Engine plugin that has the content; it is asked for each task", metavar="NAME")
]
LabelAdd = Annotated[list[str] | None, typer.Option("--label-add", help="Set a label, NAME=VALUE (repeatable)")]
LabelRemove = Annotated[list[str] | None, typer.Option("--label-rm", help="Remove a label by name (repeatable)")]


@with_context
def _create_secret(
    context: Context,
    name: FileName,
    file: SomeContent = None,
    label: Label = None,
    template_driver: Template = "",
    driver: Driver = "",
) -> None:
    from swarm.commands import secrets
    from swarm.model.states import FileKind

    secrets.create(context, FileKind.SECRET, name, file, label or (), template_driver, driver)


@with_context
def _create_config(
    context: Context, name: FileName, file: Content, label: Label = None, template_driver: Template = ""
) -> None:
    from swarm.commands import secrets
    from swarm.model.states import FileKind

    secrets.create(context, FileKind.CONFIG, name, file, label or (), template_driver)


def _app(kind: str, create: Callable[..., None], help: str) -> typer.Typer:
    """The commands of a kind."""
    app = typer.Typer(help=help, **GROUP_SETTINGS)

    app.command("create", help=f"Keep the content of FILE (- for standard input) as a {kind}.")(create)

    @app.command("update", help=f"Give a {kind} the content of FILE and wait until all services that use it have it.")
    @with_context
    def update(
        context: Context,
        wait: Wait,
        name: FileName,
        file: NewContent = None,
        label_add: LabelAdd = None,
        label_rm: LabelRemove = None,
    ) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.update(context, FileKind(kind), name, file, label_add or (), label_rm or (), wait)

    @app.command("ls", help=f"List {kind}s and the services that use them.")
    @with_list_context
    def ls(context: Context, stale: bool) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.list_files(context, FileKind(kind), stale, now())

    @app.command("inspect", help=f"Show all details of {kind}s, but not their content.")
    @with_context
    def inspect(context: Context, names: FileNames) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.inspect(context, FileKind(kind), names)

    @app.command("rm", help=f"Remove {kind}s that no service uses.")
    @with_context
    def rm(context: Context, names: FileNames) -> None:
        from swarm.commands import secrets
        from swarm.model.states import FileKind

        secrets.remove(context, FileKind(kind), names)

    return app


secret = _app("secret", _create_secret, "Secrets: passwords and keys that only tasks can read.")
config = _app("config", _create_config, "Configs: files that tasks get from the cluster.")


@config.command("cat")
def config_cat(
    name: FileName,
    version: Annotated[int | None, typer.Option("--version", help="A kept version (default: the newest)")] = None,
    socket: Socket = None,
) -> None:
    """Print the content of a config."""
    from swarm.commands import secrets

    secrets.cat(context_of(socket), name, version)
