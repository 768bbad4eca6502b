"""Uses the membership record to decide which TLS peers an agent accepts (docs/design/membership-record.md).

OpenSSL has verified the certificate's chain by then. With the managed CA that proves little, since every
server holds a signing key, and a stolen one can certify any name. So a machine is identified by its public
key. A certificate counts only if the record lists its key under the same name and role, and has not revoked
it. A revocation therefore needs no rotation of the CA.

With another CA, the record lists no machines, and only the removal of whole datacenters is enforced.
`PeerAdmission.refusal` has the rules.

An agent that has lost its copy of the record accepts any valid certificate until it has another.
"""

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
    """Returns the datacenters to which a certificate may belong, in lower case.

    Only the first of these kinds of names that the certificate has counts:

    1. A SPIFFE ID with a datacenter.
    2. The name of one server, such as `s1.server.dc2.consul`.
    3. A general name, such as `server.dc2.consul`, `client.dc2.consul` or `cli.dc2.consul`.

    The order matters because a server's certificate may also have the general name of further datacenters,
    such as `server.dc1.consul` for the primary.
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
        """Returns why the holder of a verified certificate is refused, or None.

        The first matching row decides:

            situation                                                               result
            all of its `datacenters_of` are removed, and none is our own            refused
            the record has neither machines nor the mark of the managed CA          accepted
            it does not have exactly one URI, which names a machine                 refused
            it has a DNS name other than its own ones and `localhost`               refused
            its key has a `key_problem` under that name and role                    refused
            it is not a server, and belongs to a branch other than our datacenter   refused
            otherwise                                                               accepted

        A client's own DNS name is `client.DC.DOMAIN`. A server's are `server.DC.DOMAIN` and
        `NODE.server.DC.DOMAIN`. The second row also lets an agent that has lost its copy of the record fetch
        another one.
        """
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
        """Returns the branch of a peer that was admitted, or "" for a full member and for our own datacenter.

        A branch may be removed, and its name may return as a full member, while an old connection is still
        open. The old key is refused by then, and its peer goes on counting as that branch until it is
        disconnected.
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
        """Returns why a key does not count under this name and role, or None. The first matching row decides:

            situation                                                        reason
            the key is not listed under this name, and is revoked or pruned  "is revoked"
            the key is not listed under this name                            "is not listed"
            the machine is revoked, or its datacenter was removed            "is revoked"
            it is listed as a server and `is_server` is False, or vice versa "is not listed in this role"

        The machines of a removed datacenter still accept each other.
        """
        record = self.record
        if (machine := record.machine(datacenter, node, key_id)) is None:
            if record.revocation(Revoked.KEY, key_id, datacenter):
                return Refusal("is revoked")
            return Refusal("is not listed")
        if not record.is_active(machine, self.identity.datacenter):
            return Refusal("is revoked")
        return None if machine.is_server == is_server else Refusal("is not listed in this role")

    def is_excluded(self, datacenter: str, node: str, *, as_server: bool = False) -> bool:
        """Returns True if a node name had machines, and all of them are revoked, removed or pruned.

        `node` must be in lower case. A name that the record has never known is not excluded. With
        `as_server`, a listed name is also excluded if none of its active machines is a server.
        """
        record = self.record
        if not (machines := lookup(record.machines, by_name, (datacenter, node))):
            return record.is_pruned_name(datacenter, node)
        return not any(
            record.is_active(machine, self.identity.datacenter)
            and (machine.is_server or not as_server)
            for machine in machines
        )
