"""Cron schedules of jobs, and the history of their runs."""
