"""Leaves out the rows of other servers that could not be stored, shown, sent on or superseded.

Such a row would outlast the revocation of its sender.
`federation.membership.authority` decides who may report which of the well-formed rows.
"""

import logging
import re
from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass

from msgspec import json

from proconsul.domain.acl.people import NAME
from proconsul.domain.acl.ssh_keys import KEYS_MAX, is_usable
from proconsul.domain.acl.types import AUTH_METHOD_NAME, IDENTITY_NAME
from proconsul.domain.enrolment.agent_ca import Root, Trust
from proconsul.domain.enrolment.declarations import Declarations, are_valid
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.device_grants import WITHDRAWN_MAX, DeviceGrant
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import (
    Endorsement,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
)
from proconsul.domain.federation.mesh_trust import (
    BRANCH_ROOT_CHARS_MAX,
    BRANCH_ROOTS_MAX,
    BranchRoots,
    MeshTrust,
)
from proconsul.domain.federation.pruning import BATCH_BYTES_MAX, BATCH_FINGERPRINTS_MAX
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.site_devices import SiteDevices
from proconsul.domain.federation.ssh_grants import SshGrant
from proconsul.domain.federation.tombstones import FINGERPRINT_BYTES, TombstoneBatch
from proconsul.domain.federation.topology import RELAYS_MAX, Topology
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.mesh.ca.personal_identities import (
    PersonalIdentities,
)
from proconsul.domain.mesh.device_networks import parse_networks
from proconsul.domain.mesh.service_options import name_problem
from proconsul.util.gocase import go_lower
lazy from proconsul.pki.agent_ca import oldest_generation
lazy from proconsul.pki.agent_listings import signer_of
lazy from proconsul.pki.anchors import is_safe_anchor
lazy from proconsul.pki.certificates import CertificateError, facts_of, load_certificate, pem_of

log = logging.getLogger("proconsul.federation")


ROW_BYTES_MAX = 2 << 10
"""The limit for the JSON of one row that another server sends."""
ROLES_BYTES_MAX = 48 << 10
TRUST_BYTES_MAX = 512 << 10
IDENTITIES_BYTES_MAX = 64 << 10
PRIMARY_FACTOR = 4
"""The primary may exceed the last three limits, so that it can remove a datacenter that has filled them."""
UNIX_S_MAX = 253_402_300_799
"""The end of the year 9999."""
_DATACENTER = re.compile(r"[a-z0-9_-]{1,63}")


def well_formed(
    record: Membership, policy: TrustPolicy, sender: str, rows: Membership, *, now_ns: int
) -> Membership:
    """Returns the well-formed rows that the datacenter `sender` has reported. Others cause a warning."""
    primaries = policy.primary_datacenter, rows.roles.latest.primary
    is_privileged = sender in (policy.datacenter, *primaries)
    if record.roles.is_branch(policy.datacenter) and sender != policy.datacenter:
        # Endorsements have those of other sites, whose cutoffs a branch already copies from the primary.
        own = _where(rows.tombstones, lambda row: row.datacenter == policy.datacenter)
        rows = replace(rows, tombstones=own)
    valid = _Validator(record, now_ns, is_privileged).filter(rows)
    if valid != rows:
        log.warning(
            "ignoring malformed rows of the membership record, check the servers that sent them:"
            " datacenter=%s", sender,
        )  # fmt: skip
    return valid


def valid_generations(record: Membership, rows: Membership, now_ns: int) -> dict[str, Generation]:
    """Returns the generations in `rows` that a machine of their own datacenter has signed."""
    if not rows.generations:
        return {}
    # The limit grows with time, so that the greatest accepted numbers soon have successors.
    limit = (1 << 48) + now_ns // 1000
    return _where(
        rows.generations,
        lambda row: (
            (row.id in record.machines or row.id in rows.machines)
            and _is_storable(row)
            and 0 <= row.lineage.generation <= limit
            and 0 <= row.lineage.first_term <= limit
            and "/" not in row.lineage.cluster + row.datacenter
            and signer_of(row) == row.key_id != ""
        ),
    )


def valid_declarations(record: Membership, rows: Membership) -> dict[str, Declarations]:
    """Returns the declarations in `rows` that are well-formed, and signed by their own listed machine."""
    if not rows.declarations:
        return {}

    def is_valid(row: Declarations) -> bool:
        machine = record.machines.get(row.id) or rows.machines.get(row.id)
        return record.declarations.get(row.id) == row or (
            machine is not None
            and (machine.datacenter, machine.key_id) == (row.datacenter, row.key_id)
            and 0 < row.version < 1 << 62
            and are_valid(row.services)
            and signer_of(row) == row.key_id != ""
        )

    return _where(rows.declarations, is_valid)


@dataclass(frozen=True)
class _Validator:
    record: Membership
    now_ns: int
    is_privileged: bool
    """True if the sender's datacenter is the primary, or ours."""

    def filter(self, rows: Membership) -> Membership:
        roles = rows.roles if self._are_valid_roles(rows.roles) else Roles()
        merged = self.record.roles.merged(roles)
        # Without its mark, the signer of a branch would count as that of a full member.
        has_marks = all(merged.was_branch(*mark) for mark in (rows.roles.confined or {}).items())
        machines = _where(rows.machines, lambda row: _is_valid_machine(row, merged))
        return Membership(
            roles=roles,
            trust=rows.trust if has_marks and self._is_valid_trust(rows.trust) else Trust(),
            datacenters=_where(
                rows.datacenters, lambda row: _has_existed(row.name, row.incarnation, merged)
            ),
            machines=machines,
            revocations=_where(
                rows.revocations, lambda row: _is_storable(row) and 0 <= row.at_s <= UNIX_S_MAX
            ),
            endorsements=_where(rows.endorsements, self._is_valid_endorsement),
            tokens=_where(rows.tokens, _is_storable),
            grants=_where(rows.grants, self._is_valid_grant),
            mesh=rows.mesh if self._is_valid_mesh(rows.mesh) else MeshTrust(),
            generations=valid_generations(self.record, rows, self.now_ns),
            branch_roots=_where(rows.branch_roots, lambda row: self._are_valid_roots(row, merged)),
            tombstones=_where(rows.tombstones, lambda row: _is_valid_batch(row, merged)),
            declarations=valid_declarations(self.record, replace(rows, machines=machines)),
            personal=self._valid_identities(rows.personal),
            ssh_grants=_where(rows.ssh_grants, self._is_valid_ssh_grant),
            device_grants=_where(rows.device_grants, self._is_valid_device_grant),
            site_devices=_where(rows.site_devices, self._are_valid_devices),
        )

    def _is_count(self, number: int) -> bool:
        """The limit grows with time, so that the greatest accepted number soon has a successor."""
        return 0 <= number <= (1 << 32) + self.now_ns // 10**9

    def _fits(self, ours: object, merged: object, bytes_max: int) -> bool:
        factor = PRIMARY_FACTOR if self.is_privileged else 1
        return merged == ours or len(json.encode(merged)) <= bytes_max * factor

    def _are_valid_roles(self, roles: Roles) -> bool:
        topology = roles.relaying or Topology()
        counts = [*roles.removals.values(), topology.version]
        counts += (roles.confined or {}).values()
        names = roles.branch_names or ()
        counts += (count for name in names for count in (name.incarnation, name.changes))
        declared = roles.reachabilities or {}
        counts += (
            count for site in declared.values() for count in (site.incarnation, site.version)
        )
        numbers: list[int] = []
        for row in roles.history:
            counts += row.epoch, row.removals
            numbers += row.at_ns, row.index, *(index for _, index in row.replicated)
        return (
            all(map(self._is_count, counts))
            and all(_DATACENTER.fullmatch(name.datacenter) for name in names)
            and not any(name_problem(name.service) for name in names)
            and len(topology.relays) <= RELAYS_MAX
            and all(map(_DATACENTER.fullmatch, (*topology.relays, *topology.spokes)))
            and all(map(_DATACENTER.fullmatch, roles.confined or ()))
            and all(map(_DATACENTER.fullmatch, declared))
            and all(0 <= number < 1 << 63 for number in numbers)
            and self._fits(self.record.roles, self.record.roles.merged(roles), ROLES_BYTES_MAX)
        )

    def _valid_identities(self, row: PersonalIdentities) -> PersonalIdentities:
        ours = self.record.personal
        is_valid = all(
            IDENTITY_NAME.fullmatch(name) and self._is_count(count) for name, count in row.changes
        ) and self._fits(ours, ours.merged(row), IDENTITIES_BYTES_MAX)
        return row if is_valid else PersonalIdentities()

    def _is_valid_ssh_grant(self, row: SshGrant) -> bool:
        access = row.access
        return bool(
            NAME.fullmatch(access.name)
            and all(self._is_count(at_ns // 10**9) for at_ns in row.times_ns)
            and IDENTITY_NAME.fullmatch(access.identity)
            and 0 <= access.expires_s <= UNIX_S_MAX
            and (not access.auth_method or AUTH_METHOD_NAME.fullmatch(access.auth_method))
            and len(access.keys) <= KEYS_MAX
            and all(map(is_usable, access.keys))
        )

    def _is_valid_device_grant(self, row: DeviceGrant) -> bool:
        try:
            is_normal = parse_networks(row.networks) == row.networks
        except ValueError:
            return False
        return (
            is_normal
            and _is_id(row.id)
            and _is_id(row.enrolment_id)
            and all(self._is_count(at // 10**9) for at in (row.version_ns, row.withdrawn.at_ns))
            and self._is_count(row.incarnation)
            and len(row.withdrawn.value) <= WITHDRAWN_MAX
            and not any(map(name_problem, row.withdrawn.value))
        )

    def _are_valid_devices(self, row: SiteDevices) -> bool:
        return (
            row.is_valid
            and _DATACENTER.fullmatch(row.datacenter) is not None
            and self._is_count(row.version_ns // 10**9)
            and all(count and self._is_count(count) for count in row.cutoffs.values())
        )

    def _is_valid_trust(self, trust: Trust) -> bool:
        ours = self.record.trust
        return (
            self._fits(Trust(), trust, TRUST_BYTES_MAX)
            and self._fits(ours, ours.merged(trust), TRUST_BYTES_MAX)
            and all(
                _DATACENTER.fullmatch(signer.datacenter) and _is_id(signer.key_id)
                for signer in trust.signers
            )
            and all(self._is_count(root.generation) and _is_readable(root) for root in trust.roots)
        )

    def _is_valid_mesh(self, mesh: MeshTrust) -> bool:
        return (
            self._is_count(mesh.version)
            and self._fits(MeshTrust(), mesh, TRUST_BYTES_MAX)
            and any(root.id == mesh.active_id for root in mesh.roots)
            and all(
                root.id and 0 <= root.rotated_out_ns < 1 << 63 and _is_certificate(root.certificate)
                for root in mesh.roots
            )
        )

    def _are_valid_roots(self, row: BranchRoots, roles: Roles) -> bool:
        pems = row.certificates
        return (
            _has_existed(row.datacenter, row.incarnation, roles)
            and self._is_count(row.version)
            and len(pems) <= BRANCH_ROOTS_MAX
            and all(len(pem) <= BRANCH_ROOT_CHARS_MAX and is_safe_anchor(pem) for pem in pems)
        )

    def _is_valid_grant(self, row: Grant) -> bool:
        return (
            _is_id(row.id)
            and not name_problem(row.service)
            and self._is_count(row.changes)
            and 0 <= row.withdrawn_s <= UNIX_S_MAX
            and 0 <= row.cutoffs <= row.withdrawals
        )

    def _is_valid_endorsement(self, row: Endorsement) -> bool:
        return (
            _is_id(row.signer)
            and _is_id(row.signature)
            and self._is_valid_trust(row.trust)
            and self._is_count(row.version or 0)
            and self._fits({}, row.rows or {}, TRUST_BYTES_MAX)
        )


def _where[T](rows: Mapping[str, T], is_valid: Callable[[T], bool]) -> dict[str, T]:
    return {key: row for key, row in rows.items() if is_valid(row)}


def _is_id(text: str, length_max: int = 255) -> bool:
    """The state ignores the case of keys, so a row in upper case would overwrite another one there."""
    return len(text) <= length_max and text.isprintable() and text == go_lower(text)


def _is_storable(row: ListedMachine | ListedToken | Revocation | Generation) -> bool:
    return _is_id(row.id, ROW_BYTES_MAX) and len(json.encode(row)) <= ROW_BYTES_MAX


def _has_existed(datacenter: str, incarnation: int, roles: Roles) -> bool:
    """A row of a later incarnation would begin to count when the name is admitted again."""
    is_name = _DATACENTER.fullmatch(datacenter) is not None
    return is_name and 0 <= incarnation <= roles.incarnation(datacenter)


def _is_valid_machine(machine: ListedMachine, roles: Roles) -> bool:
    return (
        _is_storable(machine)
        and _has_existed(machine.datacenter, machine.incarnation, roles)
        and (not machine.branch or roles.was_branch(machine.datacenter, machine.incarnation))
        and all(
            map(
                _is_id,
                (
                    machine.node,
                    machine.key_id,
                    machine.enrolment_id,
                    machine.invitation,
                    *machine.roles,
                ),
            )
        )
        and 0 <= machine.enrolled_s <= UNIX_S_MAX
        and 0 <= (machine.retire_after_s or 0) <= UNIX_S_MAX
    )


def _is_valid_batch(batch: TombstoneBatch, roles: Roles) -> bool:
    return (
        _has_existed(batch.datacenter, batch.incarnation, roles)
        and batch.size <= BATCH_BYTES_MAX
        and 0 <= batch.at_s <= UNIX_S_MAX
        and not any(len(group.fingerprints) % FINGERPRINT_BYTES for group in batch.groups)
        and 0 < len(list(batch.fingerprints())) <= BATCH_FINGERPRINTS_MAX
    )


def _is_certificate(pem: str) -> bool:
    try:
        facts_of(pem)
    except CertificateError:
        return False
    return True


def _is_readable(root: Root) -> bool:
    """Returns True if the root is exactly one certificate, of its generation."""
    try:
        is_single = pem_of(load_certificate(root.certificate)) == root.certificate
        return is_single and oldest_generation(root.certificate) == root.generation
    except CertificateError, ValueError:
        return False
