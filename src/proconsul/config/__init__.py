"""Configuration: turns files and flags with Consul's keys into one read-only `AgentConfig`.

Start with `load.load_config`. The settings themselves are declared in `proconsul.settings`. Follows
`agent/config` of Consul 1.8 (builder and merge rules).
"""
