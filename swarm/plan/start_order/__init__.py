"""Controls the order in which services start, based on their dependencies.

`waits` determines what a task is waiting for, and `cycles` finds dependency cycles. `planner` releases waiting tasks.
It also replaces the tasks of a service that is configured to restart when a dependency is updated.
"""
