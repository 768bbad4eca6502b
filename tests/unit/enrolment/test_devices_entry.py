"""The rules for a `devices` entry: its validation, its status, its failover, and a branch's copy."""

from copy import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.config.entry_text import parse_entry_text
from proconsul.config.errors import SettingError
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    ConnectProxyConfig,
    HealthCheck,
    NodeInfo,
    NodeService,
)
from proconsul.domain.enrolment.declarations import Declarations, ServiceDeclaration
from proconsul.domain.enrolment.devices import DECLARED_META, refusal_id
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.errors import GrantRefusedError
from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.device_grants import DeviceGrant
from proconsul.domain.federation.ended_grants import ended_grants, withdrawals_in
from proconsul.domain.federation.exclusions import marker_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import REPLACED, ListedMachine, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.served_devices import application_holder, serving_problem
from proconsul.domain.federation.site_devices import DevicePlace, SiteDevices
from proconsul.domain.federation.ssh_grants import Dated
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.enrolment.devices import naming
from proconsul.enrolment.devices.status import MachineRows, evaluate
from proconsul.federation.sync.config_rows import row_key
from proconsul.pki.agent_ca import create_root
from proconsul.server.acl.other_sites import OtherSites
from tests.support.replication_support import federated
from tests.unit.federation.sync.test_views import Shop, confine

PLC = {"Name": "plc", "Address": "192.168.1.20", "Ports": ["502"]}
BOX = ListedMachine("dc1", "box", "key", "enrolment", ("client",))
NAMED = DeviceGrant("dc1", "box", "enrolment", 1, ("192.168.1.0/24",))
KEY = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"


def entry_with(*devices: dict[str, Any], site: str = "dc1") -> Any:
    return from_map({"Kind": "devices", "Name": site, "Devices": list(devices)}).normalize()


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"Name": "PLC"}, "lower-case"),
        ({"Name": "mesh-gateway"}, "reserved"),
        ({"Name": "db-sidecar-proxy"}, "reserved"),
        ({"Address": "192.168.1.20:502"}, "without a port"),
        ({"Address": "127.1"}, "IP address or a host name"),
        ({"Address": "0x7f000001"}, "IP address or a host name"),
        ({"Address": "127.0.0.2"}, "serving machine itself"),
        ({"Address": "::ffff:127.0.0.1"}, "serving machine itself"),
        ({"Address": "0.0.0.0"}, "serving machine itself"),
        ({"Address": "169.254.0.7"}, "link-local"),
        ({"Address": "fe80::1"}, "link-local"),
        ({"Address": "64:ff9b::169.254.0.7"}, "link-local"),
        ({"Address": "224.0.0.1"}, "single host"),
        ({"Ports": []}, "needs a port"),
        ({"Ports": ["1-65"]}, "at most 64"),
        ({"Protocol": "modbus"}, "one of tcp"),
        ({"Check": "health"}, "path of a URL"),
        ({"Check": "none", "CheckInterval": "5m"}, "either"),
        ({"CheckInterval": "10ms"}, 'from "1s"'),
        ({"TLSPin": "12"}, "64 hexadecimal"),
        ({"TLSCACertificates": "/etc/ca.pem"}, "neither a path nor a key"),
        ({"TLSCACertificates": KEY}, "neither a path nor a key"),
        ({"Meta": {"managed-by": "me"}}, "reserved"),
        ({"Tags": ["a\nb"]}, "printable"),
    ],
)
def test_an_invalid_device_is_refused_with_its_position(
    fields: dict[str, Any], message: str
) -> None:
    with pytest.raises(InvalidEntryError, match=rf"Devices\[1\] .*{message}"):
        entry_with(PLC | {"Name": "first"}, PLC | fields).validate()


def test_a_site_has_at_most_256_devices_with_different_names() -> None:
    devices = [PLC | {"Name": f"plc{number}"} for number in range(257)]
    entry_with(*devices[:256]).validate()
    with pytest.raises(InvalidEntryError, match="at most 256"):
        entry_with(*devices).validate()
    with pytest.raises(InvalidEntryError, match="2 devices have the name plc"):
        entry_with(PLC, PLC).validate()


def test_the_certificates_of_a_ca_are_accepted_only_without_its_key() -> None:
    root = create_root(1, datetime.now(UTC)).certificate
    entry_with(PLC | {"TLSCACertificates": root * 2}).validate()
    with pytest.raises(InvalidEntryError, match="nor a key"):
        entry_with(PLC | {"TLSCACertificates": root + KEY}).validate()


@pytest.mark.parametrize(
    "ports", [["80/tcp", "443/TCP", "161/UDP"], "80,443,161/udp", ["80, 443", " 161/udp"]]
)
def test_ports_may_be_spelled_as_in_a_manual_or_in_a_command(ports: str | list[str]) -> None:
    entry = entry_with(PLC | {"Ports": ports})
    entry.validate()
    assert entry.devices[0].ports == ["80", "443", "161/udp"]


def test_ports_may_be_numbers_and_a_pin_may_have_the_form_that_browsers_show() -> None:
    entry = entry_with(PLC | {"Ports": [502, "80-81"], "TLSPin": ":".join(["AB"] * 32)})
    entry.validate()
    assert (str(entry.devices[0].port_list), entry.devices[0].tls_pin) == ("502,80-81", "ab" * 32)


@pytest.mark.parametrize(
    ("host", "is_named", "is_application"),
    [(None, False, True), (None, True, False), ("", True, True), ("192.168.1.20", False, False)],
)
def test_a_grant_is_an_applications_unless_its_machine_uses_it_for_a_device(
    host: str | None, is_named: bool, is_application: bool
) -> None:
    added = () if host is None else (ServiceDeclaration("plc", "plc", external_host=host),)
    rows = BOX, Grant("enrolment", "plc", 1), Declarations("dc1", "box", "key", 1, added)
    record = Membership.of(*rows, *[NAMED] * is_named)
    holder = application_holder(record, {"plc"}, lambda _site: {"plc"})
    assert (holder is not None) == is_application


@pytest.mark.parametrize("ports", ["[0502]", "[80, 0599]", "0502"])
def test_a_port_that_hcl_would_read_as_octal_is_refused(ports: str) -> None:
    text = 'Kind = "devices"\nName = "dc1"\nDevices = [{ Name = "line-01", Ports = %s }]'
    with pytest.raises(SettingError, match=r'port 0(5..) as an octal number: write "\1"'):
        parse_entry_text(text % ports, "dc1.hcl")
    [plc] = from_map(parse_entry_text(text % '["0502", 80]', "dc1.hcl")).devices
    assert str(plc.port_list) == "502,80"


@pytest.mark.parametrize(
    ("ports", "networks", "is_refused"),
    [
        ("161/udp", ("0.0.0.0/0", "192.168.1.0/24"), True),
        ("502", ("192.168.1.0/24",), False),
        ("161/udp", ("192.168.0.0/22",), False),
        ("161/udp", ("192.168.1.0/24", "192.168.1.255/32"), False),
    ],
)
def test_no_datagram_goes_to_the_broadcast_address_of_a_network(
    ports: str, networks: tuple[str, ...], is_refused: bool
) -> None:
    [plc] = entry_with(PLC | {"Address": "192.168.1.255", "Ports": [ports]}).devices
    problem = serving_problem(Membership.of(BOX, replace(NAMED, networks=networks)), BOX, plc)
    assert ("broadcast address of 192.168.1.0/24" in str(problem)) == is_refused


def test_an_operators_withdrawal_wins_over_a_concurrent_removal() -> None:
    blank = Grant("enrolment", "plc")
    removed = blank.removed(1, cuts=False)
    withdrawn = blank.withdrawn(1, cuts=False)
    assert not removed.is_barred
    assert removed.merged(withdrawn) == withdrawn.merged(removed) == withdrawn
    assert withdrawn.removed(2, cuts=False).is_barred


def test_the_removal_of_all_devices_of_a_branch_excludes_no_other_certificate() -> None:
    roles = Roles().with_branch("shop")
    box = replace(BOX, datacenter="shop", branch=True)
    grants = [Grant("enrolment", f"plc{number}").removed(5, cuts=False) for number in range(256)]
    rows = roles, box, *(row.scoped("shop@0:") for row in grants)
    assert withdrawals_in(Membership.of(*rows), "dc1").overflowed == ["shop/box"]
    found = withdrawals_in(Membership.of(*rows, SiteDevices("shop")), "dc1")
    assert (len(found.recent), found.overflowed) == (256, [])


def test_a_branch_can_only_take_its_own_devices_away() -> None:
    places = {"hmi": DevicePlace("a", "80-81"), "plc": DevicePlace("b", "502")}
    ours = SiteDevices("shop", 1, places)
    record = Membership.of(Roles().with_branch("shop"), ours, replace(ours, datacenter="kiosk"))
    claimed = {"cam": DevicePlace("c", "554"), "hmi": DevicePlace("a", "22,80")}
    theirs = SiteDevices("shop", 5, claimed, {"*": 9})
    updates = Membership.of(theirs, replace(theirs, datacenter="kiosk"))
    [row] = reported_by(record, "shop", updates, is_primary=True)
    assert row == SiteDevices("shop", 6, {"hmi": DevicePlace("a", "80")})
    assert not list(reported_by(record, "shop", updates, is_primary=False))


@pytest.mark.parametrize(
    ("recorded", "declared", "served"),
    [
        ("80,8080", "443,8080", None),
        ("8080", "443,8080", None),
        ("80,8080,161/udp", "443,8080,161/udp", "161/udp"),
        ("80,8080", "80,22,8080", "80,8080"),
    ],
)
def test_a_further_port_never_takes_the_place_of_a_first_one_that_the_record_lacks(
    recorded: str, declared: str, served: str | None
) -> None:
    [plc] = entry_with(PLC | {"Ports": [declared]}).devices
    left = SiteDevices("dc1", 1, {"plc": DevicePlace(plc.address, recorded)}).permitted(plc)
    assert (left and str(left.port_list)) == served


def test_a_new_naming_keeps_the_list_of_withdrawn_names() -> None:
    former = replace(NAMED, withdrawn=Dated(1, ("plc",)))
    successor = replace(NAMED, enrolment_id="successor", version_ns=2)
    assert former.merged(successor) == replace(successor, withdrawn=former.withdrawn)


def test_proxies_refuse_the_leaves_of_a_replaced_machine_that_has_served_devices() -> None:
    replaced = Revocation(Revoked.MACHINE, "enrolment", 5, REPLACED)
    record = Membership.of(BOX, replaced, replace(NAMED, enrolment_id="successor"))
    assert [row.marker for row in ended_grants(record, withdrawals_in(record))] == [marker_of(BOX)]


def _node(host: str = "192.168.1.20", **failing: str) -> NodeInfo:
    """`failing` has the output of critical checks by the ID of their service."""
    proxy = ConnectProxyConfig(
        destination_service_id="plc", local_service_port=502, config={"external_host": host}
    )
    sidecar = NodeService(kind=CONNECT_PROXY, id="proxy", meta=DECLARED_META, proxy=proxy)
    checks = [
        HealthCheck(name="tcp", service_id=service_id, status="critical", output=output)
        for service_id, output in failing.items()
    ]
    return NodeInfo(services=[sidecar], checks=checks)


@pytest.mark.parametrize(
    ("node", "state", "reason"),
    [
        (_node(), "served", ""),
        (_node(plc="refused\x1b[2J"), "down", "box: refused"),
        (_node(proxy="refused"), "not served", "box: its Envoy fails"),
        (_node(proxy=""), "not served", "box: its Envoy is still starting, or has stopped"),
        (
            _node(proxy="connect: connection refused"),
            "not served",
            "box: its Envoy is still starting",
        ),
        (_node("192.168.1.99"), "not served", "box: it has not applied"),
        (_node(**{refusal_id("plc"): "it is our address"}), "not served", "box: it is our address"),
        (None, "not served", "box: it is not in the catalog"),
    ],
)
def test_a_device_is_served_only_at_its_present_address(
    node: NodeInfo | None, state: str, reason: str
) -> None:
    [status] = evaluate(Membership.of(BOX, NAMED), entry_with(PLC), {"box": MachineRows(node)})
    assert (status.state, status.reason[: len(reason)]) == (state, reason)
    assert status.reason.isprintable()


def test_one_of_two_machines_is_enough() -> None:
    spare = replace(BOX, node="spare", enrolment_id="other")
    record = Membership.of(BOX, NAMED, spare, replace(NAMED, node="spare", enrolment_id="other"))
    catalogs = {"box": MachineRows(None), "spare": MachineRows(_node())}
    [status] = evaluate(record, entry_with(PLC), catalogs)
    assert (status.state, status.nodes) == ("served", ("spare",))


@pytest.mark.parametrize(
    ("failover", "from_dc1", "from_dc2"),
    [
        (c.ServiceFailoverConfigEntry(name="*", mode="nearest"), ["dc3"], []),
        (replace(Choices(None).entry("plc", set()), mesh_only=False), ["dc3"], []),
        (c.ServiceFailoverConfigEntry(name="plc", mode="nearest"), ["dc2", "dc3"], ["dc1", "dc3"]),
    ],
)
def test_no_call_fails_over_from_or_to_a_device_unless_an_operator_names_it(
    failover: c.ServiceFailoverConfigEntry, from_dc1: list[str], from_dc2: list[str]
) -> None:
    stored = {(row.KIND, row.name): row for row in (failover, entry_with(PLC, site="dc2"))}
    entries = ChainEntries.of(lambda kind, name: stored.get((kind, name)))

    def targets(here: str) -> list[str]:
        ranking = [Neighbor(name, reachable=True) for name in ("dc1", "dc2", "dc3") if name != here]
        return [row.datacenter for row in dns_failover("plc", entries, ranking, here)]

    assert (targets("dc1"), targets("dc2")) == (from_dc1, from_dc2)


@pytest.mark.virtual_time
async def test_changing_one_of_100_sites_sends_the_others_nothing() -> None:
    async with federated() as pair:
        primary = pair.primary
        names = [f"site{number}" for number in range(100)]
        confine(primary, *names)
        for name in names:
            await primary.write(c.DEVICES, name, Devices=[PLC], Meta={"branches": "*"})
        shops = [Shop(primary, name, [RowKind.ENTRIES]) for name in names]
        for shop in shops:
            rows = (await shop.receive())[RowKind.ENTRIES]
            held = [name for name in names if rows.get(row_key(RowKind.ENTRIES, c.DEVICES, name))]
            assert held == [shop.name]

        # A branch's blocking query returns only when its tag changes.
        tags = [shop.tag for shop in shops]
        await primary.write(c.DEVICES, "site7", Devices=[PLC | {"Ports": ["503"]}])
        for shop in shops:
            await shop.receive()
        assert [shop.name for shop, tag in zip(shops, tags, strict=True) if shop.tag != tag] == [
            "site7"
        ]

        older = Shop(primary, "site7", [RowKind.ENTRIES])
        rows = (await older.receive(THIS_BUILD.capabilities & ~Capability.DEVICES))[RowKind.ENTRIES]
        assert rows.get(row_key(RowKind.ENTRIES, c.DEVICES, "site7")) is None


@pytest.mark.virtual_time
async def test_no_machine_is_named_in_a_branch_that_has_stated_an_older_release() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, "old", "new", "away")
        await Shop(primary, "old", [RowKind.ENTRIES]).receive(
            THIS_BUILD.capabilities & ~Capability.DEVICES
        )
        await Shop(primary, "new", [RowKind.ENTRIES]).receive()
        others = OtherSites(has_stated=primary.publisher.has_stated)
        for site in "new", "away":
            naming.check_branch(primary, others, site)
        with pytest.raises(GrantRefusedError, match="first upgrade"):
            naming.check_branch(primary, others, "old")
