"""Code that all commands share: the connection to the daemon, input parsing, output and progress."""
