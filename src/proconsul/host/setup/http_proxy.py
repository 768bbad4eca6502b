"""Tests, stores and removes the HTTP proxy through which this machine reaches other datacenters.

One file has its URL. The agent and the gateway's splicer read that for each connection, so a new password
cuts no call, not even the SSH session that sets it.
"""

import asyncio
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from copy import replace
from dataclasses import dataclass
from typing import override

from proconsul.client import ApiError
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.domain.enrolment.syntax import is_host_port
from proconsul.domain.federation.gateway_banner import BANNER_NODE
from proconsul.domain.federation.remedies import remedy_text
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.status.proxy_causes import PROXY_CAUSES
from proconsul.federation.status.reports import ProbeReport
from proconsul.host import texts
from proconsul.host.changes.actions import Announce, DeleteFile, WriteFile
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.changes.unit_files import StopUnit
from proconsul.host.installed import Installed
from proconsul.host.setup.observation import MachineState
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.status.observer import to_report
from proconsul.net.gateway_probes import responding_gateways
from proconsul.net.http_proxy import ProxyError, ProxyFault, proxy_name
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import Address, host_port, parse_host_port
from proconsul.util.command_errors import CommandError

PROBE_S = 5.0


def find_responding(
    spec: MachineSpec, gateways: Sequence[Address], primary: str, domain: str
) -> list[Address]:
    """Returns the gateways that lead this machine to the primary. Raises `ProxyError`."""

    async def ask() -> list[Address]:
        deadline = asyncio.get_running_loop().time() + PROBE_S
        name = server_name(primary, domain.rstrip("."), BANNER_NODE)
        return await responding_gateways([*dict.fromkeys(gateways)], name, deadline, spec.proxy)

    return asyncio.run(ask())


def configured_gateways(config: AgentConfig) -> list[Address]:
    """Returns those of a server's `primary_gateways` that are a host with a port."""
    return [parse_host_port(entry) for entry in config.primary_gateways if is_host_port(entry)]


def explain(error: ProxyError) -> str:
    """Returns the error with the remedy that `status` gives for it."""
    cause = PROXY_CAUSES.get(error.fault)
    return f"{error}\nWhat to do: {remedy_text(cause.remedy)}" if cause else str(error)


def plan_check(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans the test of a proxy. It comes first, since a wrong one would lock a remote operator out."""
    is_changed = installed.agent_file and installed.proxy_url != desired.proxy_url
    if desired.invitation and desired.proxy:
        yield CheckProxyOfJoin(desired)
    elif is_changed and not (desired.invitation or desired.snapshot or desired.is_forced):
        yield CheckNewRoute(desired)


def plan_files(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans the URL's file, and the setting that names it. Only a change of the setting needs a restart."""
    setting = desired.config / texts.HTTP_PROXY_SETTING_FILE
    was_proxied = setting in installed.paths
    if desired.proxy_url and desired.proxy_url != installed.proxy_url:
        yield WriteFile(desired.proxy_file, f"{desired.proxy_url}\n", 0o600)
    if desired.proxy_url and installed.system:
        yield ShareProxyFile(desired)
    if bool(desired.proxy_url) != was_proxied:
        if installed.agent_file and installed.system:
            yield StopUnit(texts.AGENT_UNIT)
        if desired.proxy_url:
            yield WriteFile(setting, texts.proxy_config(desired.proxy_file), desired.config_mode)
        else:
            yield from (DeleteFile(setting), DeleteFile(desired.proxy_file))
        if installed.agent_file and not desired.starts_units:
            yield Announce("Restart the agent and the gateway, if they still run")
    if desired.proxy_url != installed.proxy_url:
        route = f"through {proxy_name(desired.proxy)}" if desired.proxy else "without a proxy"
        yield Announce(f"{desired.machine.name} reaches other datacenters {route}")


@dataclass(frozen=True)
class ShareProxyFile(HostAction):
    spec: MachineSpec

    @override
    def describe(self) -> str:
        return f"Let only the agent and the gateway read {self.spec.proxy_file}"

    @override
    def apply(self, executor: Executor) -> None:
        group = texts.GATEWAY_USER if GATEWAY in self.spec.roles else texts.USER
        shutil.chown(self.spec.proxy_file, texts.USER, group)
        self.spec.proxy_file.chmod(0o440)


@dataclass(frozen=True)
class CheckProxyOfJoin(HostAction):
    """Stops at a refusal, since the enrolment would repeat a wrong password until the account is locked."""

    spec: MachineSpec

    @override
    def describe(self) -> str:
        return "Check that the proxy leads to a gateway of the invitation"

    @override
    def apply(self, executor: Executor) -> None:
        line = self.spec.invitation
        assert line
        gateways = [*line.gateways, *self.spec.via]
        try:
            find_responding(self.spec, gateways, line.primary_datacenter, line.domain)
        except ProxyError as error:
            if error.fault not in (ProxyFault.TARGET_SILENT, ProxyFault.UNREACHABLE):
                raise CommandError(f"Nothing was changed, because {explain(error)}") from None


@dataclass(frozen=True)
class CheckNewRoute(HostAction):
    spec: MachineSpec

    @override
    def describe(self) -> str:
        route = "through the proxy" if self.spec.proxy else "without a proxy"
        return f"Check that the gateway of another datacenter responds {route}"

    @override
    def apply(self, executor: Executor) -> None:
        installed = Installed.load(self.spec.directory)
        config = installed.config
        if not (gateways := self._known_gateways(installed)):
            return
        try:
            if find_responding(self.spec, gateways, config.primary_datacenter, config.domain):
                return
            reason = f"no gateway responds at {' or '.join(map(host_port, gateways))} that way"
        except ProxyError as error:
            reason = explain(error)
        raise CommandError(f"Nothing was changed, because {reason}. To go on anyway, add -force")

    def _known_gateways(self, installed: Installed) -> list[Address]:
        """The servers know the present addresses. The configured ones serve while those are down."""
        found: list[str] = []
        with suppress(ApiError):
            client = installed.client(installed.config.acl.tokens.dns)
            report = to_report(client.federation.links(neighbours=True), ProbeReport)
            for name in {report.primary_datacenter, *report.relays} - {self.spec.datacenter}:
                found += (row.wan_address for row in report.gateways.get(name, ()))
        return [*map(parse_host_port, found)] or configured_gateways(installed.config)


def with_working_via(
    spec: MachineSpec, datacenter: texts.DatacenterSettings, executor: Executor
) -> texts.DatacenterSettings:
    """Adds the addresses of `-via` to `primary_gateways` if the advertised ones do not respond.

    The servers then join, and the gateway follows as soon as the primary advertises a reachable address.
    """
    advertised = [*map(parse_host_port, datacenter.primary_gateways)]
    others = [address for address in spec.via if address not in advertised]
    if not (others and advertised) or datacenter.name == datacenter.primary:
        return datacenter

    def responding(gateways: Sequence[Address]) -> list[str]:
        with suppress(ProxyError):
            found = find_responding(spec, gateways, datacenter.primary, datacenter.domain)
            return [*map(host_port, found)]
        return []

    if not (working := responding(others)) or responding(advertised):
        return datacenter
    executor.report(
        f"==> Warning: this machine reaches {datacenter.primary} at {working[0]}, but not at"
        f" {' or '.join(datacenter.primary_gateways)}, which the gateway there advertises. Calls need"
        f" that address.\n    What to do: run `proconsul setup -wan-address {working[0]}` on that"
        " gateway. This site then follows by itself"
    )
    return replace(datacenter, primary_gateways=(*working, *datacenter.primary_gateways))
