"""Gives every datacenter a signer, and a copy of the primary's `Trust`.

The first datacenter imports the root that `setup` has made. Every other one makes a key and has it signed
by the primary.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from msgspec.structs import replace

from proconsul.cluster import tls_files
from proconsul.domain.enrolment.agent_ca import (
    AGENT_CA,
    AgentCaState,
    KnownSigner,
    Root,
    SignedRequest,
    Signer,
    Trust,
    TrustResponse,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca.signing import ca_state, signer_for, state_index, update_state
from proconsul.net.tls_config import TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import check_valid, sign_request, verify_request
from proconsul.pki.certificates import load_certificate, pem_of, utc
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.follow import follow
from proconsul.rpc.table import Call
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent_ca")

WAIT_S = 300.0
RETRY_S = 2.0
SIGNERS_MAX = 64
"""Of one datacenter under one root. It needs another one only if it has lost its key or a response."""


class Signers:
    """The endpoints and loops that concern whole datacenters."""

    def __init__(self, context: ServerContext, tls: TlsContexts, data_dir: Path) -> None:
        self._context, self._tls, self._data_dir = context, tls, data_dir
        self._changed = asyncio.Event()

    async def prepare(self) -> None:
        """Imports the first root, or undoes what the restore of an old snapshot did to the trusted roots."""
        root = await asyncio.to_thread(tls_files.read_first_ca, self._data_dir)
        seen = await asyncio.to_thread(tls_files.read_trust, self._data_dir)

        def change(state: AgentCaState | None) -> AgentCaState | None:
            if state is None and root is not None:
                state = AgentCaState(Trust()).with_root(self._context.datacenter, root)
            if seen is not None and (state is None or state.trust.is_behind(seen)):
                return (state or AgentCaState(seen)).with_trust(seen)
            return state

        await self._context.update_record(AGENT_CA, change)

    async def watch(self) -> None:
        """Wakes the blocking queries. The table's own watch would wake all agents for each one's record."""
        known = 0
        while True:
            if (index := state_index(self._context)) != known:
                self._changed.set()
                known, self._changed = index, asyncio.Event()
            await next_change([self._context.store.metadata.get(AGENT_CA).watch])

    async def keep_in_snapshot(self, raft: RaftNode) -> None:
        """Takes a snapshot whenever the signers change, and deletes the first root's file.

        Without a leader, a server applies only its snapshot. If all servers were off until their
        certificates expired, they need the signer before they can elect one.
        """
        saved: tuple[Signer, ...] = ()
        while True:
            changed, state = self._changed, self._context.store.metadata.get(AGENT_CA).value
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

    async def sign_intermediate(self, request: SignedRequest, _call: Call) -> TrustResponse:
        """Signs a key for the datacenter of the server that asks. Runs in the primary."""
        context, now = self._context, utc(self._context.unix_ns())
        removed = context.membership.refresh().roles.removed
        trust = ca_state(context).trust.revoking(removed)
        held, voucher = await compute(verify_request, request, trust)
        datacenter = held.name.datacenter
        if voucher is None or not held.name.is_server or datacenter in removed:
            raise DomainError(
                "an intermediate needs a server's certificate from a datacenter that was not removed;"
                " enrol the server again with `proconsul federation invite` and `proconsul setup -join`"
            )
        check_valid(request.certificate, now)
        signer = signer_for(context, ca_state(context), request.root_id)
        chain = agent_ca.sign_intermediate(signer, datacenter, request.csr, now)
        new = KnownSigner(datacenter, agent_ca.key_id_of(load_certificate(chain)), request.root_id)

        def change(state: AgentCaState) -> AgentCaState:
            signer_for(context, state, request.root_id)  # the root may have been retired meanwhile
            known = state.trust.signers
            if any(other.key_id == new.key_id for other in known):
                return state
            if sum(replace(other, key_id=new.key_id) == new for other in known) >= SIGNERS_MAX:
                raise DomainError(
                    f"{datacenter} has too many signers; run: proconsul tls ca rotate"
                )
            return state.with_trust(replace(state.trust, signers=(*known, new)))

        state = await update_state(context, change)
        log.info("signed an intermediate: datacenter=%s key=%s", datacenter, new.key_id[:16])
        return TrustResponse(trust=state.trust, certificate=chain)

    async def follow_primary(self) -> None:
        """A leader routine of secondaries. It copies the primary's `Trust`, and gets a signer for it."""
        context, logged = self._context, LogDeduplicator()
        keys: dict[Root, str] = {}  # kept over failed attempts, which would each add a signer

        async def copy(index: int) -> TrustResponse:
            primary = context.config.identity.primary_datacenter
            request = DCSpecificRequest(datacenter=primary, min_query_index=index)
            response = await context.call(methods.AGENT_CA_TRUST, request)
            await self._adopt(response.trust, keys)
            return response

        def report(error: Exception) -> None:
            if logged.should_log("", asyncio.get_running_loop().time()):
                primary = context.config.identity.primary_datacenter
                log.warning("cannot follow the agents' CA of %s: %s", primary, error)

        async for _ in follow(copy, report, Backoff(RETRY_S, RETRY_S)):
            keys.clear()

    async def _adopt(self, trust: Trust, keys: dict[Root, str]) -> None:
        context = self._context
        state = context.store.metadata.get(AGENT_CA).value or AgentCaState(trust)
        if trust.is_behind(state.trust):
            return  # a new primary resumes a rotation from the last phase that it had seen
        state, root = state.with_trust(trust), trust.roots[-1]
        if state.signer(root) is None:
            key = keys.setdefault(root, agent_ca.new_key())
            request = SignedRequest(csr=agent_ca.signing_request(key), root_id=root.key_id)
            signed = sign_request(request, self._tls.certificate_pem + self._tls.key_pem)
            response = await context.call(methods.AGENT_CA_SIGN_INTERMEDIATE, signed)
            chain = response.certificate
            check_valid(chain, utc(context.unix_ns()))
            own = load_certificate(chain)
            signer = Signer(root, agent_ca.key_id_of(own), pem_of(own), chain, key)
            state = replace(state, signers=(*state.signers, signer)).with_trust(response.trust)
        await context.update_record(AGENT_CA, lambda _: state)
