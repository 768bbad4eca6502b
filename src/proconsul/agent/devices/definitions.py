"""Turns a declared device into the service definition that `services add -external` would write."""

from copy import replace
from pathlib import Path

from proconsul.agent.devices.files import DevicePlacement, ca_file
from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.enrolment.declarations import CHECK_INTERVAL
from proconsul.domain.enrolment.devices import DECLARED_META
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.service_options import NO_CHECK
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.external_definition import probe_of, proxy_of, sidecar_checks
from proconsul.util.goduration import format_duration


def target_of(device: Device, address: str, data_dir: Path) -> ExternalTarget:
    """Returns the last hop of a device whose IP address is `address`."""
    pem = device.tls_ca_certificates
    return replace(
        ExternalTarget.at(device.address, device.port_list),
        declared_address=address,
        uses_tls=device.uses_tls,
        server_name=device.tls_server_name,
        ca_file=str(ca_file(data_dir, pem)) if pem else "",
        pin=device.tls_pin,
        proxy_headers=device.proxy_headers,
    )


def definition_of(
    device: Device, place: DevicePlacement, *, shared_envoy: str, token: str, data_dir: Path
) -> ServiceDefinition:
    """Returns the service with its nested sidecar. `shared_envoy` is the digest of that Envoy's secret."""
    target = target_of(device, place.address, data_dir)
    proxy = proxy_of(target)
    proxy["config"][SECRET_DIGEST] = shared_envoy
    if device.protocol:
        proxy["config"]["protocol"] = device.protocol
    checks = sidecar_checks(device.name, ("127.0.0.1", place.sidecar_port))
    sidecar = {"port": place.sidecar_port, "proxy": proxy, "checks": checks}
    service = {
        "name": device.name,
        "id": device.name,
        "port": target.port,
        "token": token,
        "tags": list(device.tags or ()),
        "meta": {**(device.meta or {}), **DECLARED_META},
        "connect": {"sidecar_service": sidecar},
    }
    if device.check != NO_CHECK and not target.is_udp_only:
        interval_s = device.check_interval_ns / 1e9
        interval = format_duration(interval_s) if interval_s else CHECK_INTERVAL
        service["check"] = {**probe_of(target, device.check), "interval": interval}
    return decode_service_definition(service)
