"""Obtains a machine's keys and tokens: the first server creates them, and all others are enrolled."""

import asyncio
import os
import time
from copy import replace
from functools import partial

from proconsul.cluster import membership_file, tls_files
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.declarations import decode_services
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import (
    MANAGEMENT,
    NEEDS_STATE,
    STARTS_EMPTY,
    Applicant,
    Enrolment,
    token_kinds,
)
from proconsul.domain.enrolment.syntax import require_valid
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.membership import Membership
from proconsul.enrolment.client import NoServerReachedError, enrol
from proconsul.enrolment.token_recovery import token_file
from proconsul.host import system as host
from proconsul.host.credentials import Credentials, new_token, read_identity
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.texts import PENDING_KEY_FILE, DatacenterSettings
from proconsul.pki import agent_ca
from proconsul.pki.certificates import facts_of
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.pki.token_claims import sign_claim
from proconsul.runtime import atomic_file
from proconsul.util.errors import ProconsulError


def create(spec: MachineSpec) -> Credentials:
    """Returns new credentials for the first server of a federation."""
    name = AgentName(spec.datacenter, spec.machine.name, True, (spec.machine.address,))
    return Credentials(
        datacenter=DatacenterSettings(spec.datacenter, spec.datacenter),
        is_first_server=True,
        gossip_keys=[new_gossip_key()],
        tokens={kind: new_token() for kind in token_kinds(spec.roles)},
        write_certificate=partial(tls_files.create_first, name=name, roles=spec.roles),
        management_token=new_token(),
    )


def redeem(spec: MachineSpec, invitation: InvitationLine, gossip_port: int) -> Credentials:
    """Enrols the machine. Raises `ProconsulError`; the key then stays only if a server may know it."""
    pending = spec.config / PENDING_KEY_FILE
    if is_new := not pending.exists():
        atomic_file.write(pending, agent_ca.new_key())
    key = pending.read_text(encoding="utf-8")
    try:
        enrolment = _enrol(spec, invitation, _applicant(spec, key, gossip_port))
    except EnrolmentRefusedError, NoServerReachedError:
        if is_new:
            pending.unlink()
        raise
    if fault := facts_of(enrolment.certificate).validity.fault(time.time()):
        # The first server of a datacenter could neither use nor renew it.
        raise ProconsulError(
            f"The new certificate {fault}: correct the clock of this machine or of the servers of"
            f" {enrolment.primary_datacenter}, and repeat the command"
        )
    credentials = _enrolled(spec, key, enrolment)
    is_branch = Membership.decode(enrolment.membership or {}).roles.is_branch(spec.datacenter)
    if is_branch and enrolment.bootstrap_expect:
        return credentials.with_administrator(new_token())
    return credentials


def change_roles(spec: MachineSpec, invitation: InvitationLine, gossip_port: int) -> Credentials:
    """Enrols the machine's present key with the planned roles. Raises `ProconsulError`, `OSError`."""
    with host.as_owner(spec.directory):
        certificate, key = read_identity(spec.data)
        known = membership_file.read(spec.data)
        administrator = token_file.read(spec.data).secrets.get(MANAGEMENT)
    applicant = _applicant(spec, key, gossip_port)
    proof = sign_claim(applicant.role_claim(invitation.secret), certificate, key)
    enrolment = _enrol(spec, invitation, replace(applicant, proof=proof))
    founders = (
        0
        if (spec.data / "raft").exists() and enrolment.bootstrap_expect == 1
        else enrolment.bootstrap_expect
    )
    record = known.merged(Membership.decode(enrolment.membership or {}))
    credentials = _enrolled(
        spec, key, replace(enrolment, membership=record.encode(), bootstrap_expect=founders)
    )
    if administrator and spec.machine.is_server:
        return credentials.with_administrator(administrator)
    return credentials


def _enrol(spec: MachineSpec, invitation: InvitationLine, applicant: Applicant) -> Enrolment:
    """The environment's proxy is only suggested: it would apply to this command, but not to the units."""
    try:
        return asyncio.run(enrol(invitation, applicant, spec.via, proxy=spec.proxy))
    except NoServerReachedError as error:
        if spec.proxy or not environment_proxy():
            raise
        raise NoServerReachedError(
            f"{error}\nHTTPS_PROXY is set, but was not used. If only that proxy leads out of this"
            " network, add `-http-proxy env`"
        ) from None


def environment_proxy() -> str:
    """Returns the value of `HTTPS_PROXY`, or ""."""
    return os.environ.get("HTTPS_PROXY") or os.environ.get("https_proxy", "")


def _applicant(spec: MachineSpec, key: str, gossip_port: int) -> Applicant:
    own = spec.machine
    brings_state = spec.snapshot or (spec.data / "raft").exists()
    state = STARTS_EMPTY if spec.starts_empty else "" if brings_state else NEEDS_STATE
    return Applicant(
        own.name,
        spec.roles,
        (own.address, gossip_port),
        agent_ca.signing_request(key),
        start=state,
        is_read_replica=own.is_read_replica,
    )


def _enrolled(spec: MachineSpec, key: str, enrolment: Enrolment) -> Credentials:
    fields = {
        "Datacenter": enrolment.datacenter == spec.datacenter,
        "GossipKeys": bool(enrolment.gossip_keys),
    }
    require_valid("the enrolment", fields)
    is_first = enrolment.bootstrap_expect == 1
    datacenter = DatacenterSettings(
        name=enrolment.datacenter,
        primary=enrolment.primary_datacenter,
        retry_join=enrolment.retry_join,
        bootstrap_expect=0 if is_first else enrolment.bootstrap_expect,
        primary_gateways=enrolment.primary_gateways,
        domain=enrolment.domain,
    )
    install = partial(tls_files.install_enrolment, key=key, enrolment=enrolment)
    return Credentials(
        datacenter=datacenter,
        is_first_server=is_first,
        gossip_keys=enrolment.gossip_keys,
        tokens={kind: enrolment.tokens[kind] for kind in token_kinds(spec.roles)},
        write_certificate=install,
        inherited=decode_services(enrolment.inherited) or (),
    )
