"""Manages job runs: tracks their progress, starts them on their cron schedule, and keeps a history of recent ones."""
