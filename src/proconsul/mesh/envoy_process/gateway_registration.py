"""The service that `connect envoy -register` registers for a gateway."""

from collections.abc import Sequence
from copy import replace
from dataclasses import dataclass

from proconsul.client.models import (
    ConnectProxyConfig,
    ServiceAddress,
    ServiceCheckDefinition,
    ServiceDefinition,
)
from proconsul.mesh.envoy_process.gateway_addresses import AddressFlag, bind_config
from proconsul.util.address import host_port


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayOptions:
    """A gateway that Envoy is to run."""

    kind: str
    """The kind of its service, such as "mesh-gateway"."""
    should_register: bool
    lan: AddressFlag
    wan: AddressFlag
    binds: Sequence[tuple[str, AddressFlag]]
    exposes_servers: bool
    deregister_after: str
    """How long its check may be critical, as a duration of Go."""

    @property
    def checked_address(self) -> str:
        """The host and port to which its health check connects."""
        return host_port((self.lan.host or "127.0.0.1", self.lan.port))

    def refreshed(self) -> GatewayOptions:
        """Returns the options for the machine's present addresses. Raises `CommandError`."""
        binds = [(name, address.refreshed()) for name, address in self.binds]
        return replace(self, lan=self.lan.refreshed(), wan=self.wan.refreshed(), binds=binds)

    def definition(self, name: str, proxy_id: str, ready_address: str = "") -> ServiceDefinition:
        """Returns the gateway's registration. Raises `CommandError` if it could not bind its address."""
        config = bind_config(self.lan, self.wan, self.binds)
        service = ServiceDefinition(
            kind=self.kind,
            name=name,
            id=proxy_id,
            address=self.lan.host,
            port=self.lan.port,
            tagged_addresses={
                tag: ServiceAddress(address=address.host, port=address.port)
                for tag, address in (("lan", self.lan), ("wan", self.wan))
                if address.host
            },
            proxy=ConnectProxyConfig.from_raw({"Config": config}),
        )
        # As in Consul, the registered port of an API gateway stays free for the listeners of its entry.
        if checked := ready_address if self.kind == "api-gateway" else self.checked_address:
            service.check = ServiceCheckDefinition(
                name=f"{self.kind} listening",
                tcp=checked,
                interval="10s",
                deregister_critical_service_after=self.deregister_after,
            )
        if self.exposes_servers:
            service.meta = {"consul-wan-federation": "1"}
        return service
