"""Turns on the optional features of a history that need more than settings.

Calls from the peer and the gateway must follow the intentions in the end, but have no budget. The peer has
no accidents, and the operator establishes a disconnected peering again without asking why it failed.
"""

import re
import shlex

from tests.support.everything.options import config_entries
from tests.support.everything.profile import (
    EDGE_COMMAND,
    EDGE_PORT,
    EDGE_TOKEN,
    EXPORT,
    PEER,
    edge_entries,
)
from tests.support.histories.ledger import Ledger
from tests.support.histories.shared_keys import SharedKeys
from tests.support.simulation.administration import accepts, administrator
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

PEER_PORT = 5000


class OptionalFeatures:
    """The config entries, and an edge and a peer that call `api` in dc1, or in its successor."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._federation = ledger.federation
        self._home = "dc1"
        self._peer: Machine | None = None
        self.shared_keys = SharedKeys(ledger)
        self.peerings = 0
        """How often the peering was established."""

    def converge(self) -> None:
        """Sets the features up, or repeats what a restore, a removal or a lost disk has undone."""
        federation = self._federation
        if self._home not in self._ledger.services:
            self._home = federation.primary
        entries = config_entries(federation.options)
        if "edge" in federation.options:
            entries += edge_entries("tcp")
            self.start_edge()
        for entry in entries:
            federation.server().put("/v1/config", entry)
        self.shared_keys.converge()
        if "peer" in federation.options:
            self._peer = self._peer or self._found_peer()
            self._establish(self._peer)

    @property
    def _api(self) -> Service:
        return self._ledger.services[self._home][1]

    def _reaches_api(self, machine: Machine, port: int) -> bool:
        self._api.listen()
        return machine.exchange(port, b"hello") == self._api.response

    def start_edge(self) -> None:
        machine = self._api.machine
        server = self._federation.server()
        if "edge" not in machine.units or not accepts(server, machine.units["edge"][-1]):
            token = server.put("/v1/acl/token", EDGE_TOKEN)["SecretID"]
            machine.units["edge"] = [*shlex.split(EDGE_COMMAND), "-token", token]
            machine.restart("edge")
        self._ledger.outsiders["edge"] = lambda: self._reaches_api(machine, EDGE_PORT)

    def _found_peer(self) -> Machine:
        federation = self._federation
        federation.peers.add(PEER)
        federation.lan_ports.add(
            8503
        )  # Gateways pass the peer's stream to this port of the servers.
        peer = Machine(federation, "p1", PEER, "server,gateway")
        result = peer.set_up()
        assert result, result.output
        token = administrator(peer)
        federation.until(lambda: peer.run(f"machines grant {PEER}/p1 web", token=token))
        added = peer.as_root(f"services add web -upstream api.centre.peer:{PEER_PORT}")
        assert added, added.output
        peer.units["web"] = shlex.split(re.findall(r"connect envoy .*", added.output)[0])
        peer.start("web")
        self._ledger.outsiders["peer:acme/web"] = lambda: self._reaches_api(peer, PEER_PORT)
        return peer

    def _establish(self, peer: Machine) -> None:
        """Repeats the first steps of docs/how-to/peering.md, unless the peering is connected."""
        server = self._federation.server(self._home)
        found = server.http("GET", "/v1/peering/acme")
        if not (found and found.json()["State"] == "ACTIVE"):
            token = administrator(peer)
            if found.status == 404 and self.peerings:
                peer.run("peering delete -name centre", token=token)
            secret = server.run("peering generate-token -name acme -through-gateways").split()[-1]
            command = f"peering establish -name centre -through-gateways -peering-token {secret}"
            self._federation.until(lambda: peer.run(command, token=token), 20)
            self.peerings += 1
        server.run(EXPORT)
