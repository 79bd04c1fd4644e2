"""Implements `swarm ui`, a live view of the cluster in the browser.

`serve` runs the server, `site` handles the requests that `guard` accepts, and `daemon` maintains the connection to the
node. The `*rows` modules build the table rows and the incidents, and decide what is a problem; `swarm top` uses the
same rows. `page` holds the files for the browser.
"""
