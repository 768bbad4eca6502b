"""Runs the commands for a directory of config entries, generates states, and decides their calls."""
