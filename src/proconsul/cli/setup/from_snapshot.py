"""`setup -from-snapshot`: takes a first server's credentials from a snapshot of the lost primary.

A restore replaces the agents' CA and all tokens, so new credentials would stop working with it.
"""

from __future__ import annotations

import tempfile
from functools import partial

from proconsul.cli.errors import CommandError
from proconsul.cli.setup.credentials import Credentials, new_gossip_key, new_token
from proconsul.cli.setup.plan import Plan
from proconsul.cli.setup.texts import Datacenter
from proconsul.cli.snapshot.sources import open_snapshot
from proconsul.cluster import tls_files
from proconsul.config.goflags import Parsed
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AgentName, Signer
from proconsul.domain.enrolment.machines import token_kinds
from proconsul.domain.federation.roles import ROLES
from proconsul.raft.snapshot_archive import read_archive
from proconsul.state.portability import examine
from proconsul.state.system_metadata import value_of
from proconsul.state.table import TOKENS
from proconsul.state.tables import Tables


def recover(plan: Plan, parsed: Parsed) -> Credentials:
    """Only the gossip key is new, since no snapshot has it. Raises `CommandError`, `ProconsulError`."""
    with open_snapshot(parsed, plan.snapshot) as file, tempfile.TemporaryFile() as state:
        read_archive(file, state)
        state.seek(0)
        tables, _ = examine(iter(partial(state.read, 1 << 20), b""))
    name = AgentName(plan.datacenter, plan.machine.name, True, (plan.machine.address,))
    signer = _signer(tables, plan.datacenter)
    return Credentials(
        Datacenter(plan.datacenter, plan.datacenter),
        is_first_server=True,
        gossip_keys=[new_gossip_key()],
        tokens={kind: new_token() for kind in token_kinds(plan.roles)},
        write_certificate=partial(tls_files.create_first, name=name, signer=signer),
        management_token=_management_token(tables),
    )


def _signer(tables: Tables, datacenter: str) -> Signer:
    if not (stored := value_of(tables, AGENT_CA.key())):
        raise CommandError(
            "The snapshot has no CA for agents: start a server with your own certificates, and run"
            " `proconsul snapshot restore`"
        )
    state = AGENT_CA.decode(stored)
    if (signer := state.signer(state.trust.signing_root)) is None:
        raise CommandError("The snapshot has no key of the agents' CA: choose another one")
    owners = {known.key_id: known.datacenter for known in state.trust.signers}
    roles, owner = value_of(tables, ROLES.key()), owners.get(signer.key_id)
    primary = (roles and ROLES.decode(roles).latest.primary) or owners.get(signer.root.key_id)
    if owner != primary:
        raise CommandError(
            f"The snapshot is of the secondary {owner}: use -join with an invitation from {primary}"
        )
    if owner != datacenter:
        raise CommandError(f"The snapshot is of {owner}: add -datacenter {owner}")
    return signer


def _management_token(tables: Tables) -> str:
    for token in sorted(TOKENS.rows(tables).values(), key=lambda token: token.create_index):
        manages = any(link.id == POLICY_MANAGEMENT_ID for link in token.policies or ())
        if manages and not token.local and token.expires_ns is None:
            return token.secret_id
    return ""
