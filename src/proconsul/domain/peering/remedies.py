"""The remedies for peerings. Each step says on which side it is taken. `mesh why` gives the same ones."""

import json
from copy import replace

from proconsul.domain.federation.remedies import (
    OUR_NAME,
    PEERING_TOKEN,
    Action,
    Remedy,
    Step,
    as_argument,
    provided,
    run,
)


def at_peer(peer: str, remedy: Remedy) -> Remedy:
    """Returns the remedy as one for the peer's operator."""
    return tuple(replace(step, datacenter="", peer=peer) for step in remedy)


def ask_peer(peer: str) -> Remedy:
    """Returns the remedy for a fault about which the peer knows more."""
    return (Step(Action.DIAGNOSE, peer=peer),)


def establish(datacenter: str, name: str) -> Remedy:
    """Returns the dialer's half of `new_token`. `name` is the dialer's name for the acceptor."""
    return run(datacenter, "peering", "establish", "-name", name, "-peering-token", PEERING_TOKEN)


def new_token(datacenter: str, peer: str, *, is_dialer: bool) -> Remedy:
    """Returns the remedy that replaces a peering's secret, addresses and roots. It keeps the roles."""
    generate = "peering", "generate-token", "-name"
    if is_dialer:
        return at_peer(peer, run("", *generate, OUR_NAME)) + establish(datacenter, peer)
    return run(datacenter, *generate, peer) + at_peer(peer, establish("", OUR_NAME))


def delete(datacenter: str, peer: str) -> Remedy:
    return run(datacenter, "peering", "delete", "-name", peer)


def peer_anew(datacenter: str, peer: str, *, is_dialer: bool) -> Remedy:
    """Returns the remedy for a peering that the peer has ended."""
    again = new_token(datacenter, peer, is_dialer=is_dialer)
    return delete(datacenter, peer) + provided("both sides want to peer again", again)


def start_gateway(datacenter: str, *, is_registered: bool) -> Remedy:
    """Returns the remedy for a datacenter without a healthy mesh gateway."""
    if is_registered:
        return (Step(Action.RESTART_GATEWAY, datacenter, machines="the gateway"),)
    arguments = "proconsul", "connect", "envoy", "-gateway=mesh", "-register"
    return (Step(Action.RUN, datacenter, argv=arguments, machines="a machine that peers reach"),)


def export(datacenter: str, service: str, peer: str) -> Remedy:
    """Returns the remedy that exports a service. `peer` is the exporter's name for the importer."""
    return run(
        datacenter, "services", "export", "-name", as_argument(service), "-consumer-peers", peer
    )


def allow(datacenter: str, source: str, peer: str, service: str) -> Remedy:
    """Returns the remedy that lets a peer's `source` call our service."""
    sides = f"peer:{peer}/{source}", as_argument(service)
    return run(datacenter, "intention", "create", "-replace", *sides)


def allow_at_peer(peer: str, source: str, service: str) -> Remedy:
    """Returns the remedy that lets our `source` call a peer's service."""
    element = {"Name": source, "Peer": OUR_NAME, "Action": "allow"}
    edit = (Step(Action.ADD_SOURCE, argv=(service, json.dumps(element)), peer=peer),)
    command = at_peer(peer, allow("", source, OUR_NAME, service))
    return command + provided("the peer runs Consul, which lacks that command", edit)
