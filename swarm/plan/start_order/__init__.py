"""The order in which services start: `waits` says what a task waits for, `circle` finds services that wait for each other.

`planner` lets tasks go on, and replaces the tasks of services that follow another one's updates.
"""
