"""Logs, metrics and their sinks, and profiles."""
