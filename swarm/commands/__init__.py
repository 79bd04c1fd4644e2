"""Implements the commands of the `swarm` CLI.

`tree` declares the commands and their flags. The other packages implement them, grouped by subject, such as `services`,
`stacks`, `cluster` and `local`; `ui` and `top` are the live views. All commands share the helpers in `common`:
`context`, `output`, `listing`, `parse` and `progress`.
"""
