"""The actors that back up and restore volumes, images and the cluster state."""
