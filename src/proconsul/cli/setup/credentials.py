"""Obtains a machine's keys and tokens: the first server creates them, and all others are enrolled."""

from __future__ import annotations

import asyncio
import base64
import secrets
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from proconsul.cli.command import out
from proconsul.cli.setup.plan import Plan
from proconsul.cli.setup.texts import Datacenter
from proconsul.cluster import tls_files
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import Applicant, token_kinds
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.enrolment.client import NoServerReachedError, enrol
from proconsul.pki import agent_ca
from proconsul.runtime import atomic_file

PENDING_KEY_FILE = "join-key.pem"
"""Exists in the configuration directory while a join is unfinished. The same key costs no second use."""
_GOSSIP_KEY_BYTES = 32


@dataclass(frozen=True, slots=True, repr=False)
class Credentials:
    """What a machine needs besides its plan."""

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


def new_gossip_key() -> str:
    return base64.b64encode(secrets.token_bytes(_GOSSIP_KEY_BYTES)).decode()


def new_token() -> str:
    return str(uuid.uuid4())


def create(plan: Plan) -> Credentials:
    """Returns new credentials for the first server of a federation."""
    name = AgentName(plan.datacenter, plan.machine.name, True, (plan.machine.address,))
    return Credentials(
        Datacenter(plan.datacenter, plan.datacenter),
        is_first_server=True,
        gossip_keys=[new_gossip_key()],
        tokens={kind: new_token() for kind in token_kinds(plan.roles)},
        write_certificate=partial(tls_files.create_first, name=name, roles=plan.roles),
        management_token=new_token(),
    )


def redeem(plan: Plan, invitation: InvitationLine, gossip_port: int) -> Credentials:
    """Enrols the machine. Raises `ProconsulError`; the key then stays only if a server may know it."""
    pending = plan.config / PENDING_KEY_FILE
    if is_new := not pending.exists():
        atomic_file.write(pending, agent_ca.new_key())
    key = pending.read_text(encoding="utf-8")
    address = (plan.machine.address, gossip_port)
    applicant = Applicant(plan.machine.name, plan.roles, address, agent_ca.signing_request(key))
    try:
        enrolment = asyncio.run(enrol(invitation, applicant, plan.via))
    except (EnrolmentRefusedError, NoServerReachedError):
        if is_new:
            pending.unlink()
        raise
    if not (enrolment.retry_join or enrolment.bootstrap_expect or plan.snapshot):
        out(
            f"==> Warning: the primary knows no address in {enrolment.datacenter}, so this agent will find"
            f" nobody. Put a server's address into retry_join in {plan.config / 'local.hcl'}, and restart it"
        )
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
    return Credentials(datacenter, is_first, enrolment.gossip_keys, enrolment.tokens, install)
