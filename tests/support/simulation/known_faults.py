"""The faults that `test_truth.py` injects, each with what a true report says about it.

The federation has a hub, and one site of each kind:

    dc1  the hub                  s1 server and gateway, c1 client; its office calls the till
    dc2  an outbound-only branch  t1 server and gateway, c2 client with the till
    dc3  a branch that is dialled u1 server and gateway
    dc4  a full member            v1 server and gateway, v2 and v3 servers

The table leaves out the loss of the hub's own server or quorum, views from other sites than the hub, an
outbound-only full member, often-offline sites, a second relay, peers, slow or lossy links, missed snapshots,
and the predictions of `what-if` (`test_predictions.py`). Expiring roots, restores and moved gateways are in
`test_true_remedies.py`, because they cannot be undone.
"""

import json
from collections.abc import Callable, Iterator
from copy import replace
from dataclasses import dataclass

from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

type Action = Callable[[Federation], object]


def four_sites(federation: Federation) -> None:
    s1, _ = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    federation.add_datacenter("dc4", v1="server,gateway", v2="server", v3="server")
    _, c2 = federation.add_outbound_only("dc2", "-branch", t1="server,gateway", c2="client")
    federation.add_branch("dc3", u1="server,gateway")
    AddedService(c2, "till")
    AddedService(s1, "office", ["till.dc2"])
    s1.run("intention create office till")
    federation.until(s1.status)
    federation.sleep(15)


@dataclass(frozen=True)
class Fault:
    site: str
    cause: str
    begin: Action
    end: Action
    remedy: str = ""
    """A part of the printed remedy that `end` carries out. It is empty if the remedy is to investigate."""
    stops_till: bool = False
    """True if calls from the hub to the till fail."""
    is_link: bool = False
    """True if a view may place it at either end."""


def _site_of(node: str) -> str:
    return {"s": "dc1", "t": "dc2", "u": "dc3", "v": "dc4"}.get(node[0], f"dc{node[1]}")


def _stopped(node: str, unit: str, cause: str, remedy: str = "") -> Fault:
    return Fault(
        _site_of(node),
        cause,
        lambda federation: federation[node].stop(unit),
        lambda federation: federation[node].restart(unit),
        remedy,
    )


def _without_power(cause: str, *nodes: str) -> Fault:
    def begin(federation: Federation) -> None:
        for node in nodes:
            federation[node].power_off()

    def end(federation: Federation) -> None:
        for node in nodes:
            federation[node].power_on()
        if "c2" in nodes:  # The simulation does not start applications at boot.
            federation.until(federation["c2"].is_ready)
            AddedService(federation["c2"], "till")

    return Fault(_site_of(nodes[0]), cause, begin, end)


def _cut(source: str, target: str, cause: str, *, both: bool = False) -> Fault:
    return Fault(
        target if source == "dc1" else source,
        cause,
        lambda federation: federation.cut_link(source, target, both=both),
        lambda federation: federation.broken_links.difference_update(
            {(source, target), (target, source)}
        ),
        is_link=True,
    )


def _set(node: str, attribute: str, value: object, cause: str, remedy: str) -> Fault:
    return Fault(
        _site_of(node),
        cause,
        lambda federation: setattr(federation[node], attribute, value),
        lambda federation: setattr(federation[node], attribute, type(value)()),
        remedy,
    )


def _full_disk(node: str) -> Fault:
    return _set(node, "is_disk_full", True, "disk-low", f"{node}, free space")


def _wrong_clock(node: str) -> Fault:
    return _set(
        node, "clock_offset_s", 600, "clock-skew", f"{node}, run `timedatectl set-ntp true`"
    )


def _in_maintenance(node: str, cause: str, remedy: str) -> Fault:
    return Fault(
        _site_of(node),
        cause,
        lambda federation: federation[node].run("maint -enable"),
        lambda federation: federation[node].run("maint -disable"),
        remedy,
    )


def _deleted_gateway_token(node: str) -> Fault:
    def begin(federation: Federation) -> None:
        machine = federation[node]
        secret = (machine.config / "tokens/gateway").read_text().strip()
        accessor = machine.get("/v1/acl/token/self", secret)["AccessorID"]
        machine.run(f"acl token delete -id {accessor}")

    def end(federation: Federation) -> None:
        machine = federation[node]
        secrets = json.loads((machine.data / "machine-tokens.json").read_text())["secrets"]
        (machine.config / "tokens/gateway").write_text(secrets["gateway"])
        machine.restart("gateway")

    remedy = f"{node}, copy the secret `gateway` from machine-tokens.json"
    return Fault(_site_of(node), "gateway-token", begin, end, remedy)


_AGENT = "run `systemctl restart proconsul`"
_GATEWAY = "run `systemctl restart proconsul-gateway`"


def _faults() -> Iterator[tuple[str, Fault]]:
    yield from _of_hub()
    yield from ((name, replace(fault, stops_till=True)) for name, fault in _of_outbound_only())
    yield "shop agent", _stopped("t1", "agent", "remote-servers-unreachable")
    # The simulated gateway still lets `connect dial` through to an instance in maintenance.
    maintenance = _in_maintenance("c2", "service-down", "end the maintenance of till on c2")
    yield "shop maintenance", maintenance
    yield from _of_branch()
    yield from _of_member()


def _of_hub() -> Iterator[tuple[str, Fault]]:
    gateway = _stopped("s1", "gateway", "gateway-refused", f"s1, {_GATEWAY}")
    yield "hub gateway", replace(gateway, stops_till=True)
    yield "hub client", _stopped("c1", "agent", "machine-silent", f"c1, {_AGENT}")
    yield "hub disk", _full_disk("s1")
    yield "hub clock", _wrong_clock("c1")
    yield "hub server's clock", _wrong_clock("s1")
    yield "hub token", _deleted_gateway_token("s1")


def _of_outbound_only() -> Iterator[tuple[str, Fault]]:
    yield "shop gateway", _stopped("t1", "gateway", "no-tunnel")
    yield "shop power", _without_power("site-silent", "t1", "c2")
    yield "shop link", _cut("dc1", "dc2", "site-silent", both=True)
    yield (
        "shop service",
        _stopped("c2", "till", "service-down", "restart the sidecar of till on c2"),
    )
    yield "shop client", _without_power("machine-silent", "c2")


def _of_branch() -> Iterator[tuple[str, Fault]]:
    yield "branch agent", _stopped("u1", "agent", "remote-servers-unreachable")
    yield "branch gateway", _stopped("u1", "gateway", "remote-gateway-unreachable")
    yield "branch power", _without_power("site-silent", "u1")
    yield "branch link", _cut("dc1", "dc3", "site-silent", both=True)
    yield "branch inbound link", _cut("dc1", "dc3", "remote-gateway-unreachable")
    yield "branch outbound link", _cut("dc3", "dc1", "no-return-route")
    yield "branch disk", _full_disk("u1")
    yield "branch clock", _wrong_clock("u1")
    remedy = "u1, run `proconsul maint -disable`"
    yield "branch maintenance", _in_maintenance("u1", "node-maintenance", remedy)


def _of_member() -> Iterator[tuple[str, Fault]]:
    yield "member agent", _stopped("v1", "agent", "server-unreachable", f"v1, {_AGENT}")
    yield "member gateway", _stopped("v1", "gateway", "remote-gateway-unreachable")
    yield "member server", _stopped("v2", "agent", "server-unreachable", f"v2, {_AGENT}")
    yield "member quorum", _without_power("server-unreachable", "v2", "v3")
    yield "member power", _without_power("remote-gateway-unreachable", "v1", "v2", "v3")
    yield "member link", _cut("dc1", "dc4", "remote-gateway-unreachable", both=True)
    yield "member inbound link", _cut("dc1", "dc4", "remote-gateway-unreachable")
    yield "member outbound link", _cut("dc4", "dc1", "unreachable-from-outside")
    yield "member disk", _full_disk("v1")
    yield "member clock", _wrong_clock("v2")
    yield "member token", _deleted_gateway_token("v1")


FAULTS = dict(_faults())
