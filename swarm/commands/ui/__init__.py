"""`swarm ui`: a live view of the cluster in the browser.

`serve` runs the server, `site` answers requests that `guard` admits, and `daemon` keeps the link to the node. `rows` makes
the rows and groups explanations, also for `swarm top`. `page` has the files for the browser.
"""
