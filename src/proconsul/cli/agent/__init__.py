"""The commands that run, inspect and control an agent."""
