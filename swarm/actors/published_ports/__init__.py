"""Published ports that are open on every node: the actor `mesh`."""
