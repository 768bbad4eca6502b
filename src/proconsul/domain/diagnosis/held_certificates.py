"""Descriptions of the certificates that agents hold. They contain no keys. Consul has nothing like them.

Client agents accept no RPC, so a server asks by a query in the gossip pool. Only a few certificates fit
into one answer, so the query's payload is the number of a page, as one byte.
"""

import hashlib
from collections.abc import Sequence
from typing import Annotated

import msgspec

from proconsul.domain.base import GoStruct, ReportRecord
from proconsul.domain.diagnosis.causes import certificates as causes
from proconsul.domain.diagnosis.causes.routes import BRANCH_ROOT_EXPIRED
from proconsul.domain.diagnosis.findings import Cause, FindingRow

QUERY = "proconsul:certificates"
PAGE_BYTES_MAX = 800
"""Serf allows 1024 bytes for an answer, including its header and the name of the node."""

AGENT_CA = "agent-ca"
SERVER = "server"
CLIENT = "client"
LISTENER = "listener"
MESH_ROOT = "mesh-root"
MESH_INTERMEDIATE = "mesh-intermediate"
LEAF = "leaf"
AUTO_ENCRYPT = "auto-encrypt"
TOKEN = "token"
KINDS = AGENT_CA, SERVER, CLIENT, LISTENER, AUTO_ENCRYPT, MESH_ROOT, MESH_INTERMEDIATE, LEAF, TOKEN
MANAGED_CA_NAME = "proconsul agent CA"
"""The names of the managed CA's roots and intermediates begin with this."""
UNSUPPORTED = "unsupported"
INCOMPLETE = "incomplete"

type UnixSeconds = Annotated[int, msgspec.Meta(ge=-62_135_596_800, le=253_402_300_799)]
"""The years 1 to 9999, which `datetime` can hold."""


class HeldCertificate(msgspec.Struct, frozen=True, array_like=True):
    """One certificate. `key` and `signer_key` are the `short_id`s of the IDs of public keys."""

    id: str
    kind: str
    name: str
    begins_s: UnixSeconds
    ends_s: UnixSeconds
    serial: str = ""
    issuer: str = ""
    key: str = ""
    signer_key: str = ""


class Page(msgspec.Struct, frozen=True, array_like=True):
    """One answer of an agent. `pages` and `total` count all its pages and all its certificates."""

    pages: int
    total: int
    certificates: list[HeldCertificate]


class AgentCertificates(GoStruct, frozen=True):
    """All answers of one agent. `problem` is empty, `UNSUPPORTED` or `INCOMPLETE`."""

    node: str
    certificates: list[HeldCertificate]
    problem: str = ""


class Census(GoStruct, frozen=True):
    """The answer of `Internal.Certificates`."""

    agents: list[AgentCertificates] | None = None


def short_id(text: str) -> str:
    """Returns twelve hex digits that stand for a long ID; "" for an empty one."""
    return hashlib.blake2b(text.encode(), digest_size=6).hexdigest() if text else ""


def encode_page(certificates: Sequence[HeldCertificate], number: int) -> bytes:
    """Divides the certificates into pages that fit into an answer, and returns one. The first is 0."""
    pages = [list[HeldCertificate]()]
    used = 0
    for row in certificates:
        size = len(msgspec.msgpack.encode(row))
        if used + size > PAGE_BYTES_MAX:
            pages.append([])
            used = 0
        pages[-1].append(row)
        used += size
    rows = pages[number] if number < len(pages) else []
    return msgspec.msgpack.encode(Page(len(pages), len(certificates), rows))


def expiry_cause(kind: str, issuer: str) -> Cause:
    """Returns the cause for a certificate of this kind that expires. It depends on who renews it."""
    if MANAGED_CA_NAME in issuer:
        return causes.MANAGED_CA_EXPIRES if kind == AGENT_CA else causes.NOT_RENEWED
    return {
        AGENT_CA: causes.OWN_CA_EXPIRES,
        AUTO_ENCRYPT: causes.NOT_RENEWED,
        LEAF: causes.NOT_RENEWED,
        MESH_ROOT: causes.MESH_ROOT_EXPIRES,
        MESH_INTERMEDIATE: causes.INTERMEDIATE_EXPIRES,
        TOKEN: causes.TOKEN_EXPIRES,
    }.get(kind, causes.FILE_EXPIRES)


def branch_root_cause(*, has_expired: bool) -> Cause:
    """Returns the cause for a branch's own root, which only that branch can replace."""
    return BRANCH_ROOT_EXPIRED if has_expired else causes.BRANCH_ROOT_EXPIRES


class CertificateRow(ReportRecord, frozen=True):
    """A certificate that a server uses, in `federation status`. `valid_until` is in RFC 3339."""

    use: str
    subject: str
    valid_until: str
    ends_soon: bool
    problem: FindingRow | None = None
