"""Commands that work with Docker: `swarm docker-socket` and `swarm import docker`."""
