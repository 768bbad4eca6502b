"""Turns the devices from `services add -external` into those of an entry. There is no I/O here.

The membership record has each machine's options, so nobody has to log in at the site. A branch may have made
them up, so only what an entry accepts is passed on.
"""

from collections.abc import Callable, Iterator

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.enrolment.declarations import ESSENTIAL, ServiceDeclaration
from proconsul.domain.enrolment.device_reports import AddedDevice
from proconsul.domain.federation.membership import Membership
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.service_options import NO_CHECK
from proconsul.enrolment.predecessors import remembered
from proconsul.util.goduration import parse_duration_ns


def added_devices(
    record: Membership, site: str, may_read: Callable[[str], bool]
) -> Iterator[AddedDevice]:
    """Yields the added devices of each machine of a site, unless their names were withdrawn."""
    for node in dict.fromkeys(machine.node for machine in record.members(site)):
        for service in remembered(record, site, node):
            if (service.external_host or "-external" in service.omitted) and may_read(service.name):
                yield as_device(node, service)


def as_device(node: str, service: ServiceDeclaration) -> AddedDevice:
    """Returns the device with the same options, as far as an entry has them."""
    interval = service.interval
    has_tcp = bool(service.ports.tcp)
    device = Device(
        name=service.name,
        address=service.external_host,
        ports=list(service.ports.texts()),
        protocol=service.protocol if has_tcp else "",
        check=NO_CHECK if interval == "" and has_tcp else service.check,
        check_interval_ns=parse_duration_ns(interval) if interval else 0,
        tls=service.tls,
        tls_server_name=service.tls_server_name,
        tls_pin=service.tls_pin,
        proxy_headers=service.proxy_headers,
        tags=list(service.tags) or None,
        meta=service.own_meta or None,
    ).normalize()
    lost = [*service.omitted, *["-timeout"] * bool(service.timeout_ms)]
    document = {key: value for key, value in json_view(device).items() if value}
    return AddedDevice(node, document, next(_obstacles(service, device), ""), tuple(lost))


def _obstacles(service: ServiceDeclaration, device: Device) -> Iterator[str]:
    if "-tls-cert-file" in service.omitted:
        yield "it has a client certificate, and an entry holds no key"
    if "-tls-ca-file" in service.omitted:
        yield "put the text of its -tls-ca-file into TLSCACertificates"
    if ESSENTIAL.intersection(service.omitted):
        yield "its machine could not report its options"
    if service.id != service.name:
        yield f"it has the ID {service.id}, and an entry adopts only an ID that equals the name"
    if service.all_upstreams:
        yield "it has upstreams"
    yield from device.problems()
