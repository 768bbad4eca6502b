"""Turns a machine into an agent, changes it, or writes the files for other machines."""
