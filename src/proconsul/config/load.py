"""Loads the configuration: turns the command line and files into a validated `AgentConfig`."""

import socket
from collections.abc import Callable, Sequence
from copy import replace
from typing import NamedTuple

from proconsul.config import auto_config, goflags, sockaddr
from proconsul.config.agent_flags import agent_flags, dev_source, flag_sources
from proconsul.config.build import build
from proconsul.config.consul_flags import consul_flags
from proconsul.config.errors import SettingError
from proconsul.config.merge import merge
from proconsul.config.sources import ConfigSource, parse_text, read_paths
from proconsul.config.support import check_supported
from proconsul.config.validate import validate
from proconsul.settings.agent import AgentConfig


class Loaded(NamedTuple):
    """The configuration, and warnings about unwise settings."""

    config: AgentConfig
    warnings: list[str]


def _parse_flags(argv: Sequence[str]) -> goflags.Parsed:
    return goflags.parse(agent_flags(), argv, last_wins=consul_flags("agent"))


def configuration_paths(argv: Sequence[str]) -> list[str]:
    """Returns the files and directories that flags name. Raises ConfigError."""
    return list(_parse_flags(argv)["config-file"])


def load_config(
    argv: Sequence[str] = (),
    *,
    interfaces: Callable[[], list[sockaddr.Interface]] = sockaddr.interfaces,
    hostname: Callable[[], str] = socket.gethostname,
    to_run_here: bool = True,
    files: Sequence[ConfigSource] | None = None,
) -> Loaded:
    """Parses the flags of `agent`, reads the named files, and merges, builds and validates the settings.

    It only reads files and writes nothing. If this machine lacks something, that is an error only with
    `to_run_here`, and otherwise a warning. `files` take the place of the named files. Raises ConfigError.

    Later sources override earlier ones, in this order: defaults, -dev, list flags, files in the given order,
    other flags, -hcl fragments.
    """
    parsed = _parse_flags(argv)
    if parsed.args:
        raise goflags.FlagError(f"Unexpected extra arguments: [{' '.join(parsed.args)}]")
    format_ = parsed["config-format"]
    if format_ not in ("", "hcl", "json"):
        raise SettingError("config: -config-format must be either 'hcl' or 'json'")
    warnings: list[str] = []
    flags = flag_sources(parsed)
    dev = parsed["dev"]
    sources: list[ConfigSource] = [
        *([dev_source()] if dev else ()),
        flags.lists,
        *(read_paths(parsed["config-file"], format_, warnings) if files is None else files),
        flags.values,
        *(
            parse_text(text, "hcl", f"flags-{number}.hcl")
            for number, text in enumerate(flags.fragments)
        ),
    ]
    merged = merge(sources)
    if implied := auto_config.implied_sources(merged):
        merged = merge([*implied, *sources])
    check_supported(merged, warnings)
    config = build(merged, warnings, dev_mode=dev, interfaces=interfaces, hostname=hostname)
    config = replace(config, argv=parsed.argv)
    validate(config, merged, warnings, to_run_here=to_run_here)
    return Loaded(config, warnings)
