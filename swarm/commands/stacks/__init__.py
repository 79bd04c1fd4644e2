"""Implements the stack commands, which compute the changes that a Compose file implies and apply them."""
