"""Serves a datacenter's CA: its public state to agents, and intermediates to other datacenters.

Any full member with a signer certifies another datacenter's key for a listed server. Only a branch's signer
has name constraints, so a promoted datacenter invites and signs with what it has. The signer of a present or
former primary can list machines, and any other only by also claiming a promotion.

A revoked signer lists no further machines, but its certificates stay valid for listed keys. The leader makes
a new signer once the revoked server is cut off. Replacing a dead server revokes no signer, so snapshots stay
usable.
"""

import asyncio
import logging
from copy import replace
from pathlib import Path

from proconsul.cluster import tls_files
from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    KnownSigner,
    SignedRequest,
    Signer,
    Trust,
    TrustResponse,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.branch_rows import SIGNERS_MAX, accepts_signer
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.system_metadata import ONLY_LISTED_KEYS
from proconsul.enrolment.agent_ca import listing
from proconsul.enrolment.agent_ca.signing import (
    NoSignerError,
    ca_state,
    commit_trust,
    state_index,
    update_state,
)
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import verify_request
from proconsul.pki.certificates import load_certificate, utc
from proconsul.raft.node import RaftNode
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent_ca")

WAIT_S = 300.0
RETRY_S = 1.0


def certify(context: ServerContext, root_id: str, datacenter: str, csr: str) -> str:
    """Returns the chain of a datacenter's new signer, as short as possible. Raises `ProconsulError`."""
    if not (held := [own for own in ca_state(context).signers if own.root.key_id == root_id]):
        raise NoSignerError(context.datacenter)
    issuer = min(held, key=lambda own: len(own.chain))
    constraints = None
    if context.membership.roles.is_branch(datacenter):
        constraints = agent_ca.branch_constraints(datacenter, context.config.identity.domain)
    now = utc(context.unix_ns())
    return agent_ca.sign_intermediate(issuer, datacenter, csr, now, constraints=constraints)


class Signers:
    """The endpoints and loops that concern whole datacenters."""

    def __init__(self, context: ServerContext, data_dir: Path) -> None:
        self._context = context
        self._data_dir = data_dir
        self._changed = asyncio.Event()
        self._recording = asyncio.Lock()

    async def prepare(self) -> None:
        """Imports the signer that `setup` has left."""
        context = self._context
        if root := await asyncio.to_thread(tls_files.read_first_ca, self._data_dir):
            trust = context.membership.refresh().trust.pruned()
            first = AgentCaState(
                trust if trust.roots else trust.with_root(context.datacenter, root), (root,)
            )
            await context.update_record(AGENT_CA, lambda old: old if old and old.signers else first)

    async def mark_state(self) -> None:
        """A leader routine that writes the row `ONLY_LISTED_KEYS`."""
        context = self._context
        while not context.store.metadata.row(ONLY_LISTED_KEYS).value:
            try:
                await context.set_metadata(ONLY_LISTED_KEYS, "true")
            except (ProconsulError, TimeoutError) as error:
                log.debug("failed to mark the state, will retry: %s", error)
                await asyncio.sleep(RETRY_S)
        await asyncio.Future()

    async def watch(self) -> None:
        """Wakes the blocking queries. The table's own watch would wake all agents for each one's record."""
        known = 0
        while True:
            if (index := state_index(self._context)) != known:
                self._changed.set()
                known = index
                self._changed = asyncio.Event()
            await next_change([self._context.store.metadata.get(AGENT_CA).watch])

    async def keep_in_snapshot(self, raft: RaftNode) -> None:
        """Takes a snapshot whenever the signers change, and deletes the first root's file.

        Without a leader, a server applies only its snapshot. If all servers were off until their
        certificates expired, they need the signer before they can elect one.
        """
        saved: tuple[Signer, ...] = ()
        while True:
            changed = self._changed
            state = self._context.store.metadata.get(AGENT_CA).value
            if state is not None and state.signers != saved:
                first = self._data_dir / tls_files.FIRST_CA_FILE
                await asyncio.to_thread(first.unlink, missing_ok=True)
                await raft.snapshot()
                saved = state.signers
            await changed.wait()

    async def trust(self, request: DCSpecificRequest, _call: Call) -> TrustResponse:
        """Returns the CA's public state. It blocks while that has the request's index."""
        context = self._context
        if 0 < request.min_query_index == state_index(context):
            wait_s = min(request.max_query_time_ns / 1e9 or WAIT_S, WAIT_S)
            await wait_for_event(self._changed, wait_s)
        return TrustResponse(index=state_index(context), trust=ca_state(context).trust)

    async def sign_intermediate(self, request: SignedRequest, call: Call) -> TrustResponse:
        """Signs a key for the datacenter of the listed server that asks."""
        context = self._context
        record = self._context.membership.refresh()
        held, _ = await compute(verify_request, request, record.trust.pruned())
        datacenter = held.name.datacenter
        if context.is_branch or call.branch not in ("", datacenter):
            raise DomainError("a branch neither certifies nor requests the signers of others")
        await listing.recognise(context, held, request.listing)
        if not held.name.is_server:
            raise DomainError("an intermediate needs a server's certificate")
        chain = certify(context, request.root_id, datacenter, request.csr)
        new = KnownSigner(datacenter, agent_ca.key_id_of(load_certificate(chain)), request.root_id)
        if context.config.identity.is_primary:  # a removal must find it
            async with self._recording:
                self._check_quota(new)
                await commit_trust(context, Trust(signers=(new,)))
            await update_state(context, lambda old: replace(old, trust=old.trust.with_signers(new)))
        log.info("signed an intermediate: datacenter=%s key=%s", datacenter, new.key_id[:16])
        return TrustResponse(trust=ca_state(context).trust, certificate=chain)

    def _check_quota(self, new: KnownSigner) -> None:
        record = self._context.membership.refresh()
        is_limited = record.roles.is_branch(new.datacenter) and new not in record.trust.signers
        if is_limited and not accepts_signer(record.trust, record.roles, new):
            raise DomainError(
                f"the branch {new.datacenter} has had {SIGNERS_MAX} signers under this root, or the"
                " key is not new: run `proconsul tls ca rotate` in the primary"
            )
