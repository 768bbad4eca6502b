"""Obtains a machine's keys and tokens: the first server creates them, and all others are enrolled."""

from __future__ import annotations

import asyncio
import re
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from proconsul.cli.command import out
from proconsul.cluster import membership_file, tls_files
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import (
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
from proconsul.host import system as host
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.texts import Datacenter
from proconsul.pki import agent_ca
from proconsul.pki.certificates import facts_of, key_pem_of, load_key
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.pki.token_claims import sign_claim
from proconsul.runtime import atomic_file, regular_file
from proconsul.util import defaults
from proconsul.util.errors import ProconsulError

PENDING_KEY_FILE = "join-key.pem"
"""Exists in the configuration directory while a join is unfinished. The same key costs no second use."""


@dataclass(frozen=True, slots=True, repr=False)
class Credentials:
    """What a machine needs besides its spec."""

    datacenter: Datacenter
    is_first_server: bool
    """True if it starts its datacenter alone."""
    gossip_keys: Sequence[str]
    tokens: Mapping[str, str]
    write_certificate: Callable[[Path], object]
    """Takes the data directory."""
    management_token: str = ""
    """Only for the first server of a primary."""
    is_new_machine: bool = True
    """False if it has kept its key, and with that the tokens in its data directory."""


def new_token() -> str:
    return str(uuid.uuid4())


def create(spec: MachineSpec) -> Credentials:
    """Returns new credentials for the first server of a federation."""
    name = AgentName(spec.datacenter, spec.machine.name, True, (spec.machine.address,))
    return Credentials(
        Datacenter(spec.datacenter, spec.datacenter),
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
        enrolment = asyncio.run(enrol(invitation, _applicant(spec, key, gossip_port), spec.via))
    except (EnrolmentRefusedError, NoServerReachedError):
        if is_new:
            pending.unlink()
        raise
    if fault := facts_of(enrolment.certificate).validity.fault(time.time()):
        # The first server of a datacenter could neither use nor renew it.
        raise ProconsulError(
            f"The new certificate {fault}: correct the clock of this machine or of the servers of"
            f" {enrolment.primary_datacenter}, and repeat the command"
        )
    if not (enrolment.retry_join or enrolment.bootstrap_expect or spec.snapshot or spec.saved):
        out(
            f"==> Warning: the primary knows no address in {enrolment.datacenter}, so this agent will find"
            " nobody. Run `proconsul setup -via ADDRESS` with the address of a server"
        )
    return _enrolled(spec, key, enrolment, is_new_machine=True)


def change_roles(spec: MachineSpec, invitation: InvitationLine, gossip_port: int) -> Credentials:
    """Enrols the machine's present key with the planned roles. Raises `ProconsulError`, `OSError`."""
    with host.as_owner(spec.directory):
        (certificate, key) = read_identity(spec.data)
        known = membership_file.read(spec.data)
    applicant = _applicant(spec, key, gossip_port)
    proof = sign_claim(applicant.role_claim(invitation.secret), certificate, key)
    enrolment = asyncio.run(enrol(invitation, replace(applicant, proof=proof), spec.via))
    founders = (
        0
        if (spec.data / "raft").exists() and enrolment.bootstrap_expect == 1
        else enrolment.bootstrap_expect
    )
    record = known.merged(Membership.decode(enrolment.membership or {}))
    return _enrolled(
        spec,
        key,
        replace(enrolment, membership=record.encode(), bootstrap_expect=founders),
        is_new_machine=False,
    )


def read_identity(data_dir: Path) -> tuple[str, str]:
    """Returns the machine's certificate chain and its key, in PEM. Raises `ProconsulError`, `OSError`."""
    both = regular_file.read_text(data_dir / defaults.AGENT_CERT_FILE)
    chain = re.findall(r"(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n", both)
    return "".join(chain), key_pem_of(load_key(both))


def has_raft_state(spec: MachineSpec) -> bool:
    """Returns True if the machine has the state of a server."""
    if not (spec.data / "raft").exists():
        return False
    from proconsul.host.setup import saved_state  # it loads the whole state store

    with host.as_owner(spec.directory):
        return saved_state.has_raft_state(spec.data)


def _applicant(spec: MachineSpec, key: str, gossip_port: int) -> Applicant:
    own = spec.machine
    brings_state = spec.snapshot or (spec.data / "raft").exists()
    state = STARTS_EMPTY if spec.starts_empty else "" if brings_state else NEEDS_STATE
    return Applicant(
        own.name, spec.roles, (own.address, gossip_port), agent_ca.signing_request(key), state
    )


def _enrolled(
    spec: MachineSpec, key: str, enrolment: Enrolment, *, is_new_machine: bool
) -> Credentials:
    fields = {
        "Datacenter": enrolment.datacenter == spec.datacenter,
        "GossipKeys": bool(enrolment.gossip_keys),
    }
    require_valid("the enrolment", fields)
    is_first = enrolment.bootstrap_expect == 1
    datacenter = Datacenter(
        enrolment.datacenter,
        enrolment.primary_datacenter,
        enrolment.retry_join,
        0 if is_first else enrolment.bootstrap_expect,
        enrolment.primary_gateways,
        enrolment.domain,
    )
    install = partial(tls_files.install_enrolment, key=key, enrolment=enrolment)
    return Credentials(
        datacenter,
        is_first,
        enrolment.gossip_keys,
        {kind: enrolment.tokens[kind] for kind in token_kinds(spec.roles)},
        install,
        is_new_machine=is_new_machine,
    )
