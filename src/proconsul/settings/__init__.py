"""The agent's settings, each declared once, as a field of a group. `declare` explains how.

`agent.AgentConfig` holds all groups. `config` fills it from files and flags, and subsystems read it directly.
Keys and defaults follow `agent/config` of Consul. These modules do not postpone their annotations, so that an
agent need not compile them at its start.
"""
