"""Controls the order in which services start, based on their dependencies.

`waits` determines what a task is waiting for, and `cycles` finds dependency cycles. `planner` releases waiting tasks,
and replaces the tasks of services that follow another service's updates.
"""
