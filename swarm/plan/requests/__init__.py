"""Handles operators' requests. Each handler takes a view of the store and a request, and returns one transaction or
raises `SwarmError`.

There is one module per feature. The actors in `actors/control` read the store, call these functions and commit the
result.
These modules are shared by all features:

- `lookup` resolves the name or ID that a user typed.
- `in_use` finds the services that prevent the removal of an object.
- `authorization` and `refusals` check a transaction against the rights of its author.
- `transactions` prepares a transaction for the store.
- `parameters` and `views` declare the inputs and the results, because this layer cannot import `wire`.
"""
