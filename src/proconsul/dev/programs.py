"""The programs of a world, and the command lines of agents and gateways."""

import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from proconsul.dev.network import HostPorts
from proconsul.dev.spec import (
    GATEWAY_PORT,
    GATEWAY_SERVICE,
    Host,
    Software,
    WorldError,
)
from proconsul.mesh.envoy_process.bootstrap import envoy_argv, find_envoy
from proconsul.util.address import host_port

_ENVOY_OPTIONS = (
    *("--concurrency", "1"),
    *("-l", "warning", "--component-log-level", "upstream:info,config:info"),
)


def agent_argv(command: Sequence[str], config: Path, flags: Sequence[str] = ()) -> list[str]:
    """Returns the command line of an agent. `command` is ours or Consul's, without arguments."""
    return [*command, "agent", "-config-file", str(config), *flags]


@dataclass(frozen=True, slots=True)
class Programs:
    """The paths of the binaries. Those that are empty are searched for."""

    consul: str = ""
    """Consul 1.8.7, for datacenters that run it."""
    envoy: str = ""
    profile: tuple[str, ...] = ()
    """Words before the agent's own command line, for measurements."""
    current_consul: str = ""
    """The binary of `Software.CURRENT_CONSUL`."""

    def proconsul(self) -> list[str]:
        """Returns the `proconsul` command of this installation."""
        beside = Path(sys.executable).with_name("proconsul")
        if os.access(beside, os.X_OK):
            return [str(beside)]
        return [sys.executable, "-m", "proconsul.cli.main"]

    def command(self, software: Software) -> list[str]:
        """Returns the command of a program, without arguments. Raises WorldError if it is missing."""
        if software is Software.PROCONSUL:
            return self.proconsul()
        path, remedy = {
            Software.CONSUL: (self.consul, "scripts/get-consul fetches it"),
            Software.CURRENT_CONSUL: (self.current_consul, "set PROCONSUL_CURRENT_CONSUL_BIN"),
        }[software]
        if not os.access(path, os.X_OK):
            raise WorldError(f'no Consul at "{path}"; {remedy}')
        return [path]

    def agent(self, software: Software, config: Path) -> list[str]:
        profile = self.profile if software is Software.PROCONSUL else ()
        return agent_argv([*profile, *self.command(software)], config)

    def static_gateway(self, config: Path) -> list[str]:
        return envoy_argv(find_envoy(self.envoy), str(config), _ENVOY_OPTIONS)

    def gateway(self, host: Host, ports: HostPorts, binds: Sequence[str]) -> list[str]:
        """Returns the command line of `connect envoy`, which registers the gateway and runs Envoy."""
        return self.proxy(ports, ports.envoy_admin, [
            "-gateway=mesh", "-register", "-expose-servers",
            *("-service", GATEWAY_SERVICE),
            *("-address", f"{host.lan}:{GATEWAY_PORT}"),
            *("-wan-address", f"{host.wan}:{GATEWAY_PORT}"),
            *(f"-bind-address=bind{n}={bind}:{GATEWAY_PORT}" for n, bind in enumerate(binds)),
        ], host.software)  # fmt: skip

    def proxy(
        self,
        ports: HostPorts,
        admin: tuple[str, int],
        flags: Sequence[str],
        software: Software = Software.PROCONSUL,
    ) -> list[str]:
        """Returns the command line of `connect envoy` for the proxy that `flags` name."""
        if software is Software.CURRENT_CONSUL:
            # Consul knows only the versions of Envoy that existed at its release.
            flags = [*flags, "-ignore-envoy-compatibility"]
        return [
            *self.command(software), "connect", "envoy", *flags,
            *("-admin-bind", host_port(admin)),
            *("-http-addr", host_port(ports.http)),
            *("-grpc-addr", host_port(ports.grpc)),
            *("-envoy-binary", find_envoy(self.envoy)),
            *("--", *_ENVOY_OPTIONS),
        ]  # fmt: skip
