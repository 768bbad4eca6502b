"""Uses the membership record to decide which peers an agent accepts (ADR 38, rule 4).

OpenSSL has verified the chain by then. With the managed CA that proves little, since every server holds a
signer. With another CA, only the removal of whole datacenters is enforced.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from urllib.parse import unquote

from proconsul.cluster.identity import Identity
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_name
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS, ListedMachine, Revoked
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.server_names import URI_PREFIX, server_name
from proconsul.net.stream import PeerInfo
from proconsul.util.refusal import Refusal

_AGENT_URI = re.compile(rf"{URI_PREFIX}([^/]+)/(server|client)/([^/]+)")
_SPIFFE_ID = re.compile(r"spiffe://[^/]+/(?:agent/client|ns/[^/]+)/dc/([^/]+)/.+")


def datacenters_of(peer: PeerInfo, domain: str) -> set[str]:
    """Returns the datacenters to which a certificate may belong. The most specific kind of name decides.

    A server's certificate may have `server.<dc>.<domain>` for further datacenters, such as the primary.
    """
    suffix = rf"\.([^.]+)\.{re.escape(domain.rstrip('.').lower())}"
    for pattern, names in (
        (_SPIFFE_ID, peer.uris),
        (re.compile(rf".+\.server{suffix}"), peer.dns_names),
        (re.compile(rf"(?:server|client|cli){suffix}"), peer.dns_names),
    ):
        if found := {match[1] for name in names if (match := pattern.fullmatch(name.lower()))}:
            return found
    return set()


def node_of(peer: PeerInfo) -> str:
    """Returns the node name in a certificate of the managed CA; "" for any other."""
    uri = _AGENT_URI.fullmatch(peer.uris[0]) if peer.uris else None
    return unquote(uri[3]) if uri else ""


def machine_of(record: Membership, peer: PeerInfo) -> ListedMachine | None:
    """Returns the row of a verified certificate's key, if the record lists it."""
    uri = _AGENT_URI.fullmatch(peer.uris[0]) if peer.uris else None
    return record.machine(uri[1], unquote(uri[3]), peer.key_id) if uri else None


@dataclass(frozen=True)
class PeerAdmission:
    """The decisions of one agent by one copy of the record. Any thread may use it."""

    record: Membership
    identity: Identity

    def refusal(self, peer: PeerInfo) -> Refusal | None:
        """Returns why the holder of a verified certificate is refused, or None."""
        record = self.record
        domain = self.identity.domain
        removed = record.roles.removed - {self.identity.datacenter}
        if removed and (names := datacenters_of(peer, domain)) and names <= removed:
            return Refusal(
                f"a datacenter that was removed, stop its agents: datacenter={min(names)}"
            )
        if not (record.machines or UNLISTED_KEYS.id in record.revocations):
            return None  # The CA is not managed, or this agent has lost its copy and needs another.
        if not (uri := len(peer.uris) == 1 and _AGENT_URI.fullmatch(peer.uris[0])):
            return Refusal("a certificate that names no machine")
        datacenter = uri[1]
        is_server = uri[2] == "server"
        node = unquote(uri[3]).lower()
        names = {f"client.{datacenter}.{domain.rstrip('.')}"}
        if is_server:
            names = {server_name(datacenter, domain, label) for label in ("", node)}
        problem = self.key_problem(datacenter, node, peer.key_id, is_server=is_server)
        if {*map(str.lower, peer.dns_names)} - {*map(str.lower, names), "localhost"}:
            problem = Refusal("claims the name of another")
        here = self.identity.datacenter
        if not (problem or is_server) and self.record.roles.is_other_branch(datacenter, here=here):
            problem = Refusal("belongs to a branch and is not one of its servers")
        return problem and Refusal(
            f"a machine that {problem}: node={node[:255]!r} datacenter={datacenter[:63]!r}"
        )

    def branch_of(self, peer: PeerInfo) -> str:
        """Returns the branch of an admitted peer; "" for a full member and for this datacenter.

        A key from before a branch was invited again as a full member stays confined until it is disconnected.
        """
        roles = self.record.roles
        if not (roles.confined and peer.uris and (uri := _AGENT_URI.fullmatch(peer.uris[0]))):
            return ""
        name = uri[1].lower()
        if name == self.identity.datacenter or name not in roles.confined:
            return ""
        return name if roles.is_branch(name) or self.refusal(peer) else ""

    def key_problem(
        self, datacenter: str, node: str, key_id: str, *, is_server: bool
    ) -> Refusal | None:
        """Returns why a key does not count under this name and role, such as "is revoked", or None."""
        record = self.record
        if (machine := record.machine(datacenter, node, key_id)) is None:
            if record.revocation(Revoked.KEY, key_id, datacenter):
                return Refusal("is revoked")
            return Refusal("is not listed")
        if not record.is_active(machine, self.identity.datacenter):
            return Refusal("is revoked")
        return None if machine.is_server == is_server else Refusal("is not listed in this role")

    def is_excluded(self, datacenter: str, node: str, *, as_server: bool = False) -> bool:
        """Returns True for a name in lower case whose machines are all revoked, removed or pruned.

        With `as_server`, it also returns True for the name of a machine that is not a server.
        """
        record = self.record
        if not (machines := lookup(record.machines, by_name, (datacenter, node))):
            return record.is_pruned_name(datacenter, node)
        return not any(
            record.is_active(machine, self.identity.datacenter)
            and (machine.is_server or not as_server)
            for machine in machines
        )
