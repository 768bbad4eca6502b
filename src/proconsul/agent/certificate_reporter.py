"""Answers the query by which a server asks all agents for the certificates that they have loaded."""

import asyncio
from collections.abc import Sequence

from proconsul.agent.certificates import AGENT_METRIC, Use
from proconsul.agent.core import AgentCore
from proconsul.domain.diagnosis import held_certificates as held
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.gossip.core.serf import QueryEvent
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.runtime.scope import TaskScope
lazy from proconsul.pki.descriptions import describe_certificates

WAITING_MAX = 32
"""Further queries are dropped, since every member of the pool can send them."""


class CertificateReporter:
    """The certificates of one agent."""

    def __init__(
        self, node: str, core: AgentCore, uses: Sequence[Use], leaves: LeafManager, scope: TaskScope
    ) -> None:
        self._node = node
        self._core = core
        self._uses = uses
        self._leaves = leaves
        self._scope = scope
        self._lock = asyncio.Lock()
        self._waiting = 0

    def handle_query(self, query: QueryEvent) -> None:
        """Answers the query in a task, if it asks for certificates."""
        is_ours = query.name == held.QUERY and len(query.payload) == 1
        if is_ours and self._waiting < WAITING_MAX and not self._scope.closed:
            self._waiting += 1
            _ = self._scope.spawn("certificates-query", self._respond(query))

    async def _respond(self, query: QueryEvent) -> None:
        try:
            async with self._lock:
                loaded = self._loaded()
                leaves = self._leaves.of_services()
                page = await asyncio.to_thread(_page, loaded, leaves, query.payload[0])
            self._core.lan.respond(query, page)
        finally:
            self._waiting -= 1

    def _loaded(self) -> list[tuple[str, str]]:
        """Returns the texts in PEM with their kinds."""
        pems = dict.fromkeys(use.pem() for use in self._uses if use.metric == AGENT_METRIC)
        listeners = [(pem, held.LISTENER) for pem in pems]
        if (tls := self._core.tls) is None:
            return listeners
        is_server = any(
            member.name == self._node and member.tags.get("role") == "consul"
            for member in self._core.lan.members()
        )
        kind = held.SERVER if is_server else held.CLIENT
        own = tls.certificate_pem, held.AUTO_ENCRYPT if tls.auto.cert_pem else kind
        listeners = [(pem, kind) for pem, kind in listeners if pem != tls.certificate_pem]
        return [own, *listeners, *((pem, held.AGENT_CA) for pem in tls.authority_pems)]


def _page(
    loaded: list[tuple[str, str]], leaves: list[tuple[IssuedCert, str]], number: int
) -> bytes:
    own: dict[str, held.HeldCertificate] = {}
    for pem, kind in loaded:
        rows = describe_certificates(pem, kind)
        # A certificate of auto_encrypt comes with the mesh's CAs, which the servers already report.
        for row in rows[:1] if kind == held.AUTO_ENCRYPT else rows:
            own.setdefault(row.id, row)
    of_services = [
        held.HeldCertificate(
            id=held.short_id(leaf.cert_pem),
            kind=held.LEAF,
            name=leaf.service,
            begins_s=int(leaf.validity.begins_s),
            ends_s=int(leaf.validity.ends_s),
            serial=leaf.serial_number.replace(":", "").lstrip("0"),
            signer_key=held.short_id(signer),
        )
        for leaf, signer in leaves
    ]
    of_services.sort(key=lambda row: row.ends_s)
    return held.encode_page([*own.values(), *of_services], number)
