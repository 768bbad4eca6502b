"""Checks the untrusted responses of an enrolment: a server's, and a branch's.

See docs/design/certificates.md.
"""

import base64
import re

from proconsul.domain.catalog.kubernetes import CLUSTER
from proconsul.domain.enrolment import syntax
from proconsul.domain.enrolment.declarations import decode_services
from proconsul.domain.enrolment.invitations import SERVERS_MAX, InvitationLine
from proconsul.domain.enrolment.machines import TOKEN_KINDS, Applicant, Enrolment, Site, token_kinds
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership

SITE_ITEMS_MAX = 32
ID_CHARS_MAX = 64
_CERTIFICATES = re.compile(
    r"(?:-----BEGIN CERTIFICATE-----\n[A-Za-z0-9+/=\n]+-----END CERTIFICATE-----\n)+"
)


def check_enrolment(enrolment: Enrolment, line: InvitationLine, applicant: Applicant) -> None:
    """Raises `DomainError` if a field has a value that no honest server sends."""
    tokens = enrolment.tokens
    has_its_kinds = set(token_kinds(applicant.roles)) <= tokens.keys() <= {*TOKEN_KINDS, CLUSTER}
    inherited = enrolment.inherited or "[]"
    fields = {
        "Datacenter": syntax.is_datacenter(enrolment.datacenter),
        "Domain": enrolment.domain == line.domain,
        "PrimaryDatacenter": syntax.is_datacenter(enrolment.primary_datacenter),
        "PrimaryGateways": all(map(syntax.is_host_port, enrolment.primary_gateways)),
        "Certificate": bool(_CERTIFICATES.fullmatch(enrolment.certificate)),
        "Roots": bool(_CERTIFICATES.fullmatch("".join(enrolment.roots))),
        "GossipKeys": all(map(is_gossip_key, enrolment.gossip_keys)),
        "RetryJoin": all(map(syntax.is_host_port, enrolment.retry_join)),
        "BootstrapExpect": 0 <= enrolment.bootstrap_expect <= SERVERS_MAX,
        "Tokens": has_its_kinds and all(map(syntax.is_secret, tokens.values())),
        "Inherited": inherited.isprintable() and decode_services(inherited) is not None,
        "Membership": _is_record(enrolment.membership or {}),
    }
    syntax.require_valid("the enrolment", fields)


def checked_site(site: Site, branch: str) -> Site:
    """Returns a branch's description of itself. Raises `DomainError` if no honest leader sends it.

    The name decides for which datacenter a certificate is signed. Other fields are stored or passed on.
    """
    addresses = (*site.rpc_addresses, *site.gossip_addresses)
    lists = (addresses, site.gossip_keys, site.holders, site.seen_keys)
    fields = {
        "Datacenter": site.datacenter == branch,
        "length": max(map(len, lists)) <= SITE_ITEMS_MAX,
        "state": site.has_started and not site.problem,
        "address": all(map(syntax.is_address, addresses[:SITE_ITEMS_MAX])),
        "GossipKeys": all(map(is_gossip_key, site.gossip_keys[:SITE_ITEMS_MAX])),
        "Holders": all(len(row.node_id) <= ID_CHARS_MAX for row in site.holders[:SITE_ITEMS_MAX]),
    }
    syntax.require_valid(f"the response of {branch}", fields)
    return site


def is_gossip_key(text: str) -> bool:
    """Returns True for an AES key in base64."""
    try:
        return len(base64.b64decode(text, validate=True)) in (16, 24, 32)
    except ValueError:
        return False


def _is_record(rows: dict[str, str]) -> bool:
    try:
        Membership.decode(rows)
    except DomainError:
        return False
    return True
