"""Finds the reasons why a valid stack could not start, before anything is changed."""
