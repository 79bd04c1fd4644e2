"""Implements `swarm ui`, a live view of the cluster in the browser.

`serve` runs the server, `site` handles the requests that `guard` admits, and `daemon` maintains the link to the node.
`rows` builds the rows and groups explanations, for `swarm top` as well. `page` holds the files for the browser.
"""
