"""Lists what a removal, a confinement or a revocation cannot take back, because machines keep their disks."""

from collections.abc import Iterator

from proconsul.domain.enrolment.machines import (
    EDGE,
    GATEWAY,
    SSH,
)
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.removal import Exposure
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE
from proconsul.domain.mesh.config_entries.kinds import INLINE_CERTIFICATE
from proconsul.server.context import ServerContext
lazy from proconsul.pki.agent_listings import signer_of

MACHINES_NAMED_MAX = 20
_AGENT_SIGNER = "A signing key of the agents' CA, which can make certificates for any datacenter."
_PUBLIC_CERTIFICATES = Exposure(
    "The private keys of the API gateways' certificates. Replace them, and revoke the old ones.",
    (f"proconsul config list -kind {INLINE_CERTIFICATE}",),
)
_ACME_ACCOUNTS = Exposure(
    "If its datacenter was the primary, the keys of the ACME accounts, which obtain new certificates"
    " through your gateways. Change Email in each entry.",
    (f"proconsul config list -kind {ACME_CERTIFICATE}",),
)


def _was_full_member(context: ServerContext, datacenter: str) -> bool:
    """Returns False for a datacenter that was invited as a branch."""
    record = context.membership.current
    place = datacenter, record.roles.incarnation(datacenter)
    if not record.roles.is_branch(datacenter):
        return True
    if datacenter == context.datacenter:
        return any(row.place[:2] == place and not row.branch for row in record.machines.values())
    # A branch could change the rows of its machines here, but not those of their former tokens.
    return any(token.place[:2] == place for token in record.tokens.values())


def confinement_exposures(
    context: ServerContext, datacenter: str, *, starts_rotation: bool
) -> Iterator[Exposure]:
    """Yields the secrets that a datacenter has seen as a full member, in the order to replace them."""
    if not _was_full_member(context, datacenter):
        return
    if starts_rotation:
        yield Exposure(
            f"{_AGENT_SIGNER} This command starts the rotation that retires it, and that voids all open"
            " invitations. Wait for its end.",
            ("proconsul tls ca status",),
        )
    else:
        yield Exposure(
            f"{_AGENT_SIGNER} Only a rotation that begins after the confinement retires it.",
            ("proconsul tls ca rotate",),
        )
    yield from _shared_secrets(context, of_server=True)
    yield Exposure(
        f"The same gossip key in its own LAN, which rotations elsewhere skip. Run this in {datacenter}.",
        ("proconsul keyring -rotate",),
    )
    yield Exposure(
        "Credentials in config entries, and all that its tokens could read or create elsewhere. If it may"
        " have been in the wrong hands, replace those, and look for things that you do not know.",
        ("proconsul acl auth-method list", "proconsul machines list"),
    )
    yield Exposure(
        f"Your earlier snapshots still describe {datacenter} as a full member, and have these secrets."
        " Save a new one in each datacenter.",
        ("proconsul snapshot save backup.snap",),
    )


def exposures(context: ServerContext, datacenter: str) -> Iterator[Exposure]:
    """Yields a removal's exposures in the order to close them, so that no old secret reveals a new one."""
    config = context.config
    if not _was_full_member(context, datacenter):
        yield Exposure(
            "Its own data, and a signing key of the agents' CA for its own name. As a branch, it has no"
            " secret that works elsewhere. That key could deceive a machine that joins under this name,"
            " so rotate that CA before you use the name again.",
            ("proconsul tls ca rotate",),
        )
        return
    if not config.federates_through_gateways:
        yield Exposure(
            "A route to the servers. Gossip without gateways has no certificates and could reveal a new"
            " key, so first block its addresses at the ports 8300 and 8302."
        )
        if not config.rpc_tls.verify_incoming:
            yield Exposure("Access to RPC, because servers without verify_incoming accept anybody.")
    if config.agent_ca.enabled:
        yield Exposure(_AGENT_SIGNER, ("proconsul tls ca rotate",))
    elif config.rpc_tls.has_ca:
        yield Exposure(
            "The key of your agents' CA, if you copied it there, and any certificate that names no"
            " datacenter or a remaining one. In these cases, replace the CA (docs/how-to/certificates.md)."
        )
    yield from _shared_secrets(context, of_server=True)


def listed_by(record: Membership, datacenter: str) -> list[Exposure]:
    """Returns the exposure of a former primary's power to list machines. It verifies every signature."""
    primaries = {*record.roles.primaries, *(row.primary for row in record.roles.history)}
    if datacenter not in primaries or not record.machines:
        return []
    own = {signer.key_id for signer in record.trust.signers if signer.datacenter == datacenter}
    others = {signer.key_id for signer in record.trust.signers} - own - {""}
    rows = (machine for machine in record.members() if machine.datacenter != datacenter)
    names = sorted(
        {
            f"{machine.datacenter}/{machine.node}"
            for machine in rows
            if signer_of(machine) not in others
        }
    )
    shown = ", ".join(names[:MACHINES_NAMED_MAX]) or "none"
    if len(names) > MACHINES_NAMED_MAX:
        shown += f" and {len(names) - MACHINES_NAMED_MAX} more"
    return [
        Exposure(
            "Any machine of another datacenter that it has listed as a former primary. After the rotation,"
            f" revoke all that you do not know. No other datacenter has signed for these: {shown}.",
            ("proconsul machines list",),
        )
    ]


def machine_exposures(context: ServerContext, machine: ListedMachine) -> Iterator[Exposure]:
    """Yields the exposures of one revoked machine, in the order in which to close them."""
    if machine.is_server:
        yield Exposure(
            "A signing key of the agents' CA. It can deceive `setup -join` and clients of HTTPS,"
            " but no agent.",
            ("proconsul tls ca rotate",),
        )
    name = machine.datacenter
    if _was_full_member(context, name):
        yield from _shared_secrets(context, of_server=machine.is_server)
    else:
        yield Exposure(f"The gossip key of {name}. Run this there.", ("proconsul keyring -rotate",))
    if cluster_tokens.held_by(context.membership.current, machine):
        yield Exposure(
            f"The token that the servers of {name} chose at their enrolment. It is revoked with this server."
            " Only the Helm chart needs it: put a new one into its Secret as replicationToken.",
            (
                f"proconsul acl token create -description '{cluster_tokens.DESCRIPTION_PREFIX}{name}'"
                " -policy-name proconsul-replication -policy-name proconsul-kubernetes",
            ),
        )
    if machine.is_server and context.membership.roles.is_branch(name):
        yield Exposure(
            f"The root of the mesh in {name}, and the secrets that global tokens have there. They count"
            f" only for {name}. To replace them all, remove it, and invite it again.",
            (f"proconsul federation remove {name}",),
        )
    if machine.is_server:
        yield Exposure(
            f"All data of {machine.datacenter}, including local tokens and secrets in the key-value store."
            " It could also create tokens, auth methods and invitations, and enrol machines: look for"
            " unknown ones. Then save a snapshot, since the earlier ones have a revoked signing key.",
            (
                "proconsul acl auth-method list",
                "proconsul federation invitations",
                "proconsul machines list",
                f"proconsul snapshot save -datacenter {machine.datacenter} backup.snap",
            ),
        )
    yield Exposure(
        "The tokens that services and people used on it. Delete them. Proxies of Consul accept the mesh"
        " certificates of these services for the LeafCertTTL, so deny their calls to those.",
        (
            "proconsul acl token delete -id ACCESSOR",
            "proconsul intention create -replace -deny SERVICE DESTINATION",
        ),
    )
    if GATEWAY in machine.roles:
        yield Exposure("Its address in your firewalls and in primary_gateways. Remove it there.")
    if EDGE in machine.roles:
        yield Exposure(
            "The private keys of all published sites. Remove its address from their DNS records, replace"
            " each certificate, and have its CA revoke the old one (docs/how-to/publish.md).",
            ("proconsul config list -kind inline-certificate",),
        )
    if SSH in machine.roles:
        yield Exposure(
            "Its SSH host key, and the passwords that people sent through it unencrypted. Remove its"
            " address from their settings, and change those passwords.",
            ("proconsul people list",),
        )


def _shared_secrets(context: ServerContext, *, of_server: bool) -> Iterator[Exposure]:
    config = context.config
    if of_server and config.acl.enabled:
        enrolled = (
            " Those of enrolled machines need no copy: agents replace their own,"
            " and log what to do for a gateway."
        )
        yield Exposure(
            "All global tokens, including management tokens and those that you made for it by hand."
            " Replace each one, give the copy to its users, and delete the original."
            + enrolled
            * config.agent_ca.enabled,
            (
                "proconsul acl token list",
                "proconsul acl token clone -id ACCESSOR",
                "proconsul acl token delete -id ACCESSOR",
            ),
        )
    if of_server and context.store.config_entries.all(INLINE_CERTIFICATE).value:
        yield _PUBLIC_CERTIFICATES
    if of_server and context.store.config_entries.all(ACME_CERTIFICATE).value:
        yield _ACME_ACCOUNTS
    if config.lan.memberlist.keyring is not None:
        yield Exposure("The gossip key.", ("proconsul keyring -rotate",))
    if of_server and config.connect.enabled:
        yield Exposure(
            "A signing key of the mesh's CA, which can make identities for any datacenter. Our proxies"
            " refuse that of a removed or confined datacenter, but not that of a single server or from"
            " an earlier release. Other software refuses none. Replace the root in the primary. The old"
            " one is deleted after twice the LeafCertTTL, or after about five minutes in the week after"
            " the revocation of a server.",
            ("proconsul connect ca rotate",),
        )
