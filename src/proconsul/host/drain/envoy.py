"""Counts the calls that an Envoy carries, from its statistics.

Health checks do not count: the agent's never reach a cluster, and those of gateways have their own names.
Neither do the calls that an application makes through its own sidecar.
"""

import json
import re
from collections.abc import Collection
from typing import NamedTuple
from urllib.parse import quote

from proconsul.domain.mesh.shared_envoy import SEPARATOR, SHARED_ID, qualified
from proconsul.mesh.envoy_process import admin
from proconsul.util.command_errors import CommandError

TIMEOUT_S = 10.0
_OF_APPLICATION = "local_app(~further)?"
"""The further ports of a device have a cluster of their own."""
_OF_SERVICES = r"(?!transit~).+\.(internal|external)\.[^.]+\.consul"
_OF_SERVERS = r"(?!transit~)(?!.*\.(internal|external|peering)\.)(.+\.)?server\..+"
_LISTENERS = r"public_listener|mesh_gateway_local_peered\..+|ingress_upstream_.+"
_WANTED = (
    r"\.(upstream_rq_(total|active|pending_active)|downstream_(rq_total|rq_active|cx_active)"
    r"|active_connections)$|^tcp\..*transit~.*cx_total$"
)


class Load(NamedTuple):
    """A call is an HTTP request, or a connection where Envoy sees no requests."""

    begun: int = 0
    """It rises with each call."""
    calls: int = 0
    """Those in flight."""
    pooled: int = 0
    """Open HTTP connections, on which a caller may send further requests."""
    of_servers: int = 0
    """Connections with gossip and RPC between datacenters."""


def parse_load(statistics: str, *, is_sidecar: bool) -> Load:
    """Reads the text of `/stats`. For a TCP proxy, Envoy counts each connection as an upstream request."""
    rows = re.findall(r"(?m)^(\S{1,500}): ([1-9]\d{0,19})$", statistics)

    def total(pattern: str) -> int:
        return sum(int(value) for name, value in rows if re.fullmatch(pattern, name))

    clusters = rf"cluster\.({_OF_APPLICATION if is_sidecar else _OF_SERVICES})\.upstream_rq"
    listeners = _LISTENERS if is_sidecar else rf"{_LISTENERS}|upstream\..+"
    http = rf"http\.({listeners})\.downstream"
    # A relay's clusters also carry checks, but its connection limits count only calls.
    relayed = total(rf"connection_limit\.transit~{_OF_SERVICES}\.active_connections")
    return Load(
        begun=total(rf"{clusters}_total|{http}_rq_total|tcp\..*transit~{_OF_SERVICES}\.\w+"),
        calls=max(total(f"{clusters}_(pending_)?active"), total(f"{http}_rq_active")) + relayed,
        pooled=total(f"{http}_cx_active"),
        of_servers=total(rf"cluster\.{_OF_SERVERS}\.upstream_rq_active")
        + total(rf"connection_limit\.transit~{_OF_SERVERS}\.active_connections"),
    )


def of_members(statistics: str, proxy_ids: Collection[str]) -> str:
    """Returns the lines of a shared Envoy under their usual names: those of `proxy_ids`, or else of all."""
    rows = re.findall(rf"(?m)^([^{SEPARATOR}\n]+){SEPARATOR}([^.\n]+)(.+)$", statistics)
    return "\n".join(head + tail for head, key, tail in rows if key in proxy_ids or not proxy_ids)


class EnvoyError(CommandError):
    """The admin interface cannot be used."""


class AbsentProxyError(EnvoyError):
    """Nothing listens at the address, or the Envoy there does not run this proxy."""


class Envoy:
    """The admin interface of one proxy. All methods raise `EnvoyError`."""

    def __init__(self, address: str) -> None:
        self.address = address
        try:
            self._proxy_id = json.loads(self._request("GET", "/server_info"))["node"]["id"]
        except ValueError, LookupError, TypeError, RecursionError:
            raise EnvoyError(f"{address} is not the admin interface of an Envoy") from None
        probe = quote(r"^cluster\.local_app\.membership_total$")
        self._is_shared = self._proxy_id == SHARED_ID
        self._is_sidecar = self._is_shared or "local_app" in self._request(
            "GET", f"/stats?filter={probe}"
        )
        self._members: list[str] = []

    def require_proxy(self, *proxy_ids: str) -> None:
        """Checks that this Envoy has one of the IDs.

        Of a shared Envoy, it selects that member. `load` then counts only its calls, and the methods that
        would affect all members do nothing.
        """
        if self._is_shared:
            listeners = self._request("GET", "/listeners")
            self._members = [key for key in proxy_ids if qualified("", key) + "::" in listeners]
        if not (self._members or self._proxy_id in proxy_ids):
            raise AbsentProxyError(f"The Envoy at {self.address} is not that of {proxy_ids[0]}")

    def load(self, members: Collection[str] = ()) -> Load:
        """Returns the present counts. For a shared Envoy, `members` limits them to those proxies."""
        statistics = self._request("GET", f"/stats?usedonly&filter={quote(_WANTED)}")
        if "upstream_rq_total" not in statistics:  # the connection to the agent always has it
            raise EnvoyError(
                "Envoy does not count its calls: let envoy_stats_config_json keep upstream_rq_*"
            )
        if self._is_shared:
            statistics = of_members(statistics, members or self._members)
        return parse_load(statistics, is_sidecar=self._is_sidecar)

    def set_draining(self, is_draining: bool) -> None:
        """A draining Envoy closes each HTTP connection after its next response, and fails `/ready`."""
        if not self._members:
            self._request("POST", "/healthcheck/fail" if is_draining else "/healthcheck/ok")

    def stop_accepting(self) -> None:
        """Refuses new connections until Envoy restarts. The open ones stay."""
        if not self._members:
            self._request("POST", "/drain_listeners" + ("?inboundonly" if self._is_sidecar else ""))

    def _request(self, method: str, target: str) -> str:
        try:
            return admin.request(self.address, method, target, TIMEOUT_S).decode()
        except (OSError, ValueError) as error:
            reason = str(error) or "no response"
            is_absent = isinstance(error, ConnectionRefusedError | FileNotFoundError)
            raise (AbsentProxyError if is_absent else EnvoyError)(
                f"Cannot use Envoy's admin interface at {self.address}: {reason}"
            ) from None
