"""Inspects this machine: its files, its units and its agent."""
