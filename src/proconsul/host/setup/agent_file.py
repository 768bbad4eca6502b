"""Interprets the `agent.hcl` of an earlier run."""

from collections.abc import Iterator, Mapping
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from proconsul.config.merge import Merged, merge
from proconsul.config.sources import ConfigSource, parse_text
from proconsul.domain.enrolment.machines import SERVER
from proconsul.host import system as host
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.stamp import Stamp
from proconsul.host.texts import AGENT_FILE, DatacenterSettings
from proconsul.util import defaults


@dataclass(frozen=True, slots=True)
class AgentFile:
    """The file as it was observed. Its methods are pure, and raise `ConfigError` for invalid HCL."""

    path: Path
    stamp: Stamp
    text: str = field(repr=False)

    @classmethod
    def observe(cls, config: Path) -> AgentFile | None:
        """Returns None unless `setup` has written this directory for this machine. Raises `OSError`."""
        path = config / AGENT_FILE
        stamp = Stamp.read(config)
        return cls(path, stamp, host.read(path)) if stamp else None

    def settings(self) -> Merged:
        """Returns the settings in this file alone."""
        return merge([self._parse(self.text)])

    def datacenter(self) -> DatacenterSettings:
        """Returns the settings that came from the enrolment, which a later run takes over."""
        written = self.settings()
        return DatacenterSettings(
            name=self.stamp.datacenter,
            primary=written.get("primary_datacenter", self.stamp.datacenter),
            retry_join=tuple(written.get("retry_join", ())),
            bootstrap_expect=written.get("bootstrap_expect", 0),
            primary_gateways=tuple(written.get("primary_gateways", ())),
            domain=written.get("domain", defaults.DOMAIN),
        )

    def is_read_replica(self) -> bool:
        """Returns the file's `read_replica`. It is not in the stamp."""
        return bool(self.settings().get("read_replica", False))

    def edited_keys(self, spec: MachineSpec) -> list[str]:
        """Returns the settings that `setup` has not written, and would not take over."""
        machine = replace(
            spec.machine,
            is_server=SERVER in self.stamp.roles,
            is_read_replica=self.is_read_replica(),
        )
        unedited = replace(spec, machine=machine, declined=()).agent_config(self.datacenter())
        ours = dict(_leaves(self._parse(unedited).tree))
        found = dict(_leaves(self._parse(self.text).tree))
        return sorted(key for key in found.keys() - {"bind_addr"} if found[key] != ours.get(key))

    def _parse(self, text: str) -> ConfigSource:
        return parse_text(text, "hcl", str(self.path))


def _leaves(tree: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in tree.items():
        if isinstance(value, Mapping):
            yield from _leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value
