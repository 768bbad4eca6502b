"""The work of every agent: local services, their checks, and anti-entropy."""
