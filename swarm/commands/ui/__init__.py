"""Implements `swarm ui`, a live view of the cluster in the browser.

`serve` runs the server, `site` handles the requests that `guard` accepts, and `daemon` maintains the connection to the
node. `rows` builds the table rows and groups the placement explanations; `swarm top` uses it too. `page` holds the
files for the browser.
"""
