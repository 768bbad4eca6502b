"""Lists what a removal cannot take back, because the datacenter's machines keep their disks."""

from __future__ import annotations

from collections.abc import Iterator

from proconsul.domain.federation.removal import Exposure
from proconsul.server.context import ServerContext


def exposures(context: ServerContext) -> Iterator[Exposure]:
    """Yields them in the order in which to close them, so that no old secret reveals a new one."""
    config = context.config
    if not config.federates_through_gateways:
        yield Exposure(
            "A route to the servers. Gossip without gateways has no certificates and could reveal a new"
            " key, so first block its addresses at the ports 8300 and 8302."
        )
        if not config.rpc_tls.verify_incoming:
            yield Exposure("Access to RPC, because servers without verify_incoming accept anybody.")
    if config.agent_ca.enabled:
        yield Exposure(
            "A signing key of the agents' CA, which can make certificates for any datacenter.",
            ("proconsul tls ca rotate",),
        )
    elif config.rpc_tls.has_ca:
        yield Exposure(
            "The key of your agents' CA, if you copied it there, and any certificate that names no"
            " datacenter or a remaining one. In these cases, replace the CA (docs/how-to/operating.md)."
        )
    if config.acl.enabled:
        yield Exposure(
            "All global tokens, including management tokens and those that you made for it by hand."
            " Replace each one, give the copy to its users, and delete the original.",
            (
                "proconsul acl token list",
                "proconsul acl token clone -id ACCESSOR",
                "proconsul acl token delete -id ACCESSOR",
            ),
        )
    if config.lan.memberlist.keyring is not None:
        yield Exposure(
            "The gossip key.",
            (
                'NEW=$(proconsul keygen) && proconsul keyring -install "$NEW"'
                ' && proconsul keyring -use "$NEW"',
                "proconsul keyring -list",
                "proconsul keyring -remove OLD_KEY",
            ),
        )
    if context.config.connect.enabled:
        yield Exposure(
            "A signing key of the mesh's CA, which can make identities for any datacenter. Replace the"
            " root in the primary. The old one stays trusted for twice the LeafCertTTL.",
            (
                "proconsul connect ca get-config"
                " | KEY=$(openssl ecparam -name prime256v1 -genkey -noout) jq '.Config += {PrivateKey:"
                ' env.KEY, RootCert: "", PrivateKeyType: "ec", PrivateKeyBits: 256}\''
                " | proconsul connect ca set-config -config-file /dev/stdin",
            ),
        )
