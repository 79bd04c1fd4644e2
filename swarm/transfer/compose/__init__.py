"""A node's part of `swarm import compose`: inspecting, stopping, copying and restarting a Docker Compose project."""
