"""Lists everything that expires in all datacenters: the agents' certificates, the mesh's CAs, and tokens.

A server of each datacenter asks its agents by gossip which certificates they have loaded. The responses have
names and dates, but no keys, because every member of the pool could ask the same.
"""

from collections.abc import Mapping, Sequence
from copy import replace
from datetime import UTC, datetime
from typing import NamedTuple

from msgspec import Struct, field

from proconsul.agent import certificates as watch
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.acl.requests import ACLTokenListRequest
from proconsul.domain.acl.types import ACLTokenListStub
from proconsul.domain.base import GoStruct, bytes_of, wire_name
from proconsul.domain.diagnosis import held_certificates as held
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.findings import FindingRow, Severity
from proconsul.domain.federation.remedies import investigate, provided
from proconsul.domain.mesh.ca.types import CARoot
from proconsul.domain.options import DCSpecificRequest
from proconsul.pki.descriptions import describe_certificates
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.errors import WireError
from proconsul.wire.gotime import ZERO_TIME_NS, decode_time

HOLDERS_SHOWN_MAX = 16
BRANCH_ROWS_MAX = 2000


class DatacenterCertificates(NamedTuple):
    """The responses of one datacenter."""

    agents: Sequence[held.AgentCertificates] = ()
    authorities: Sequence[held.HeldCertificate] = ()
    """The mesh's roots and intermediates. The active root is first."""
    signing_key: str = ""
    tokens: Sequence[ACLTokenListStub] = ()
    is_complete: bool = True
    """False if an agent may hold leaves that are not listed."""
    is_branch: bool = False
    """True for a branch other than our own datacenter, whose responses are not trusted."""
    is_own_branch: bool = False


class Expiring(Struct, rename=wire_name):
    """A certificate or a token, with all places where it is used."""

    id: str
    kind: str
    name: str
    serial: str
    issuer: str
    valid_from: datetime
    valid_until: datetime
    signed_by: str = ""
    status: str = "retired"
    problem: FindingRow | None = None
    datacenters: list[str] = field(default_factory=list)
    holders: list[str] = field(default_factory=list)
    holder_count: int = 0


class RootRotation(GoStruct, frozen=True):
    """How far a datacenter has moved to the primary's active root."""

    datacenter: str
    active_root: str
    follows_primary: bool | None
    leaves: int
    renewed: int
    done: bool


class CertificatesReport(GoStruct, frozen=True):
    certificates: list[Expiring]
    rotation: list[RootRotation]
    gaps: list[FindingRow]


async def collect(
    client: InventoryClient, datacenter: str, *, with_tokens: bool
) -> DatacenterCertificates:
    """Asks one datacenter. Each part that fails leaves a gap in `client`."""
    request = DCSpecificRequest(datacenter=datacenter)
    await client.check_read_permissions(datacenter, "node", "service")
    census = await client.optional("agents' certificates", methods.INTERNAL_CERTIFICATES, request)
    agents = (census and census.agents) or ()
    client.gaps += _gaps(datacenter, agents)
    is_complete = all(gap.datacenter != datacenter for gap in client.gaps)
    mesh = await client.optional("mesh's CAs", methods.CONNECT_CA_ROOTS, request)
    roots = sorted((mesh and mesh.roots) or (), key=lambda root: not root.active)
    tokens = None
    if with_tokens:
        listing = ACLTokenListRequest(
            datacenter=datacenter, include_local=True, include_global=True
        )
        tokens = await client.optional("tokens", methods.ACL_TOKEN_LIST, listing)
    found = DatacenterCertificates(
        agents,
        await compute(_authorities, roots),
        held.short_id(roots[0].signing_key_id) if roots else "",
        (tokens and tokens.tokens) or (),
        is_complete,
        is_branch=datacenter in client.branches,
        is_own_branch=bool(client.unasked),
    )
    if found.is_branch:
        await compute(_check_branch, datacenter, found)
    return found


def _check_branch(datacenter: str, found: DatacenterCertificates) -> None:
    """Raises `WireError` for rows that would fail or flood the report on all datacenters."""
    table = _Table(datetime.now(UTC))
    try:
        table.add_datacenter(datacenter, found)
    except (ValueError, OverflowError, OSError) as error:
        raise WireError(f"it reports an invalid time: {error}") from None
    if len(table.rows()) > BRANCH_ROWS_MAX:
        raise WireError(f"it lists more than {BRANCH_ROWS_MAX} items: run this in the branch")


def _gaps(datacenter: str, agents: Sequence[held.AgentCertificates]) -> list[FindingRow]:
    gaps = []
    for state, cause, problem in (
        (
            held.UNSUPPORTED,
            requests.CENSUS_UNSUPPORTED,
            "run Consul, which reports no certificates",
        ),
        (held.INCOMPLETE, requests.CENSUS_INCOMPLETE, "did not report all certificates"),
    ):
        if nodes := [agent.node for agent in agents if agent.problem == state]:
            reason = f"{len(nodes)} of {len(agents)} agents {problem}: "
            reason += ", ".join(nodes[:HOLDERS_SHOWN_MAX])
            gaps.append(FindingRow.of(cause.found(reason, datacenter=datacenter)))
    return gaps


def _authorities(roots: Sequence[CARoot]) -> list[held.HeldCertificate]:
    found = [row for root in roots for row in describe_certificates(root.root_cert, held.MESH_ROOT)]
    pems = [pem for root in roots for pem in root.intermediate_certs or ()]
    return found + [
        row for pem in pems for row in describe_certificates(pem, held.MESH_INTERMEDIATE)
    ]


def report(
    collected: Mapping[str, DatacenterCertificates | None],
    primary: str,
    gaps: list[FindingRow],
    now: datetime,
) -> CertificatesReport:
    """Joins the datacenters. A certificate that is used in several places gets one row."""
    table = _Table(now)
    rotation = []
    # Branches come last, because the first description of a certificate or a signer counts.
    for name, found in sorted(
        collected.items(), key=lambda pair: bool(pair[1] and pair[1].is_branch)
    ):
        if found is not None:
            table.add_datacenter(name, found)
            if found.authorities and not found.is_branch:  # A branch has its own root.
                rotation.append(_rotation(name, found, collected.get(primary)))
    return CertificatesReport(table.rows(), rotation, gaps)


def _rotation(
    name: str, found: DatacenterCertificates, primary: DatacenterCertificates | None
) -> RootRotation:
    root = found.authorities[0].id
    follows = primary.authorities[0].id == root if primary and primary.authorities else None
    leaves = [
        row
        for agent in found.agents
        for row in agent.certificates
        if row.kind in {held.LEAF, held.AUTO_ENCRYPT}
    ]
    renewed = [row for row in leaves if row.signer_key == found.signing_key]
    done = bool(follows) and found.is_complete and len(renewed) == len(leaves)
    return RootRotation(name, root, follows, len(leaves), len(renewed), done)


def _problem(row: Expiring, branch: str) -> FindingRow:
    """`branch` is empty unless a branch has reported the row."""
    cause = held.expiry_cause(row.kind, row.issuer)
    if branch and row.kind == held.MESH_ROOT:
        cause = held.branch_root_cause(has_expired=row.status == "expired")
    reason = f"{row.name} is valid from {row.valid_from:%F %R} to {row.valid_until:%F %R} UTC."
    remedy = cause.remedy_for(datacenter=branch)
    if row.status == "not-yet-valid":
        remedy = investigate("compare the clocks") + provided("they are right", remedy)
    severity = None if row.status == "ends-soon" else Severity.CRITICAL
    finding = cause.found(reason, remedy=remedy, severity=severity)
    return replace(FindingRow.of(finding), kind=row.kind, name=row.name)


class _Table:
    """Collects the rows of a report."""

    def __init__(self, now: datetime) -> None:
        self._now = now
        self._is_in_branch = False
        self._branch = ""
        """The datacenter that is being added, if it is a branch."""
        self._rows: dict[str, tuple[held.HeldCertificate, Expiring]] = {}
        self._signers: dict[str, Expiring] = {}
        """CAs by their key, and by their name for certificates that name no key."""

    def add_datacenter(self, datacenter: str, found: DatacenterCertificates) -> None:
        self._is_in_branch = found.is_branch
        self._branch = datacenter if found.is_branch or found.is_own_branch else ""
        signer = next((ca for ca in found.authorities if ca.key == found.signing_key), None)
        for authority in found.authorities:
            self._add(datacenter, authority, is_used=authority in (found.authorities[0], signer))
        for agent in found.agents:
            for certificate in agent.certificates:
                row = self._add(datacenter, certificate)
                row.holder_count += 1
                if row.holder_count <= HOLDERS_SHOWN_MAX:
                    row.holders.append(f"{datacenter}/{agent.node}")
        for token in found.tokens:
            if (ends_ns := decode_time(bytes_of(token.raw_expiration_time))) != ZERO_TIME_NS:
                life_s = decode_time(bytes_of(token.raw_create_time)) // 10**9, ends_ns // 10**9
                self._add(
                    datacenter,
                    held.HeldCertificate(token.accessor_id, held.TOKEN, token.description, *life_s),
                )

    def _add(
        self, datacenter: str, found: held.HeldCertificate, *, is_used: bool = True
    ) -> Expiring:
        begins, ends = (datetime.fromtimestamp(at, UTC) for at in (found.begins_s, found.ends_s))
        new = Expiring(found.id, found.kind, found.name, found.serial, found.issuer, begins, ends)
        _, row = self._rows.setdefault(found.id, (found, new))
        if self._is_in_branch and row.datacenters not in ([], [datacenter]):
            is_used = False  # A branch must not change the status of another datacenter's row.
        if datacenter not in row.datacenters:
            row.datacenters.append(datacenter)
        if found.kind in {held.AGENT_CA, held.MESH_ROOT, held.MESH_INTERMEDIATE}:
            for key in filter(None, (found.key, found.name)):
                self._signers.setdefault(key, row)
        if is_used:
            row.status = "ok"
            if watch.Certificate("", found.name, begins, ends).ends_soon(self._now):
                row.status = "expired" if ends <= self._now else "ends-soon"
                row.problem = _problem(row, self._branch)
            elif self._now < begins and found.kind != held.TOKEN:
                row.status = "not-yet-valid"
                row.problem = _problem(row, self._branch)
        return row

    def rows(self) -> list[Expiring]:
        rows = []
        for found, row in self._rows.values():
            signer = self._signers.get(found.signer_key or found.issuer)
            if signer is not None and signer is not row:
                row.signed_by = signer.id
                row.issuer = signer.name
            rows.append(row)
        return sorted(rows, key=lambda row: (row.valid_until, row.id))
