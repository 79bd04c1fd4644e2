"""Lists the data that a change would leave behind, hide or delete, so that commands can show it first. Pure."""
