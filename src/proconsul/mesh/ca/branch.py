"""The CA of a branch: a root of its own in the federation's trust domain (docs/design/branches.md).

The branch renews and rotates it as a primary does, and publishes it in the membership record. It copies the
primary's anchors, with which its proxies verify all other datacenters.

A datacenter that was confined also publishes its last intermediate, so that its leaves keep working.
"""

import asyncio
import logging
from collections.abc import Iterator
from copy import replace
from functools import lru_cache, partial

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.mesh_trust import (
    BRANCH_ROOT_CHARS_MAX,
    BRANCH_ROOTS_MAX,
    BranchRoots,
)
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import FEDERATION_ANCHORS, MeshAnchors
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.anchors import own_certificates
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.handover import hand_over_forever
from proconsul.mesh.ca.primary import ensure_root, sign_with_root
from proconsul.mesh.ca.provider import CaError
from proconsul.mesh.ca.renewal import RootRenewal, renew_forever
from proconsul.mesh.ca.secondary import SecondaryCa
from proconsul.pki.anchors import is_safe_anchor
from proconsul.pki.certificates import load_certificate, pem_of
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scope import TaskScope
from proconsul.server.replication.replicator import RoundProgress
from proconsul.server.subsystem import Work

log = logging.getLogger("proconsul.connect.ca")


async def run_outside_primary(authority: CertificateAuthority, secondary: SecondaryCa) -> None:
    """Runs the routines of a secondary or of a branch, and switches when the datacenter is confined."""
    context = authority.context
    while True:
        is_branch = context.is_branch
        async with TaskScope("ca") as scope:
            for name, routine in _routines(authority, secondary).items():
                _ = scope.supervise(name, routine)
            while context.is_branch == is_branch:
                await context.membership.next_change(context.membership.current)


def _routines(authority: CertificateAuthority, secondary: SecondaryCa) -> dict[str, Work]:
    if not authority.context.is_branch:
        return {
            "ca-roots": secondary.follow,
            "ca-incarnation": secondary.follow_incarnation,
            "ca-renewal": partial(renew_forever, authority, secondary.renew),
            "ca-handover": partial(hand_over_forever, authority, secondary.finish_handover),
        }
    branch = BranchCa(authority)
    return {
        "ca-anchors": partial(secondary.replicator.run, branch),
        "ca-renewal": partial(renew_forever, authority, branch.renew),
        "ca-handover": partial(hand_over_forever, authority, partial(sign_with_root, authority)),
        "ca-publication": branch.publish_forever,
    }


class BranchCa:
    """The loops of the leader in a branch."""

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        self._context = authority.context
        self._renewal = RootRenewal(authority)
        self._requested: frozenset[str] = frozenset()
        """The branches whose anchors the last request has asked for."""

    async def fetch(self, min_index: int, _token: str) -> tuple[int, MeshAnchors]:
        """Returns the primary's index and anchors."""
        primary = self._context.primary
        while (response := await self._read(min_index)) is None:
            min_index = 0
        if not (response.trust_domain and response.federation.anchors):
            raise CaError(f"primary datacenter {primary.datacenter} has no CA roots yet")
        # Only relays need these counts.
        cutoffs = replace(response.cutoffs, tunnels=UNSET)
        servers = self._context.raft_servers()
        if servers.refusal(
            Capability.CALLED_CUTOFFS, "cannot store the counts for called services"
        ):
            cutoffs = replace(cutoffs, called=UNSET)
        if servers.refusal(Capability.PERSON_EXPIRY, "cannot store expired people"):
            cutoffs = replace(cutoffs, identities=UNSET)
            people = tuple(replace(row, has_expired=False) for row in response.people or ())
            response = replace(response, people=people or UNSET)
        return max(response.index, 1), replace(response, index=0, cutoffs=cutoffs)

    async def _read(self, min_index: int) -> MeshAnchors | None:
        """Returns the primary's response, or None as soon as we know other branches than it would have."""
        membership = self._context.membership
        known = membership.roles.branches
        request = DCSpecificRequest(
            min_query_index=min_index if known == self._requested else 0,
            known_branches=tuple(sorted(known)),
        )
        self._requested = known
        limit = asyncio.timeout(None)

        async def interrupt() -> None:
            while membership.roles.branches == known:
                await membership.next_change(membership.current)
            limit.reschedule(0)

        try:
            async with limit, TaskScope("anchors") as scope:
                _ = scope.spawn("known-branches", interrupt())
                return await self._context.primary.read(methods.CONNECT_CA_ANCHORS, request)
        except TimeoutError:
            if not limit.expired():
                raise
        return None

    async def commit(self, rows: MeshAnchors, _last_index: int, _progress: RoundProgress) -> None:
        """Stores anchors that come from the known primary."""
        # In the record, they outlast a restore here, and a primary that has forgotten them.
        if rows.personal:
            await self._context.membership.commit(rows.personal)
            rows = replace(rows, personal=UNSET)
        async with self._authority.changing:
            stored = self._context.store.metadata.get(FEDERATION_ANCHORS).value
            if stored is None:
                await self._retire_root_key()
            if stored != rows:
                await self._context.put_record(FEDERATION_ANCHORS, rows)
        await self._ensure_root()

    async def renew(self) -> float:
        """Creates or replaces the root if necessary. Returns the seconds until the next check."""
        await self._ensure_root()
        return await self._renewal.renew()

    async def _retire_root_key(self) -> None:
        """Retires the present key, which in a former primary is that of the whole federation's root."""
        if self._authority.config and (state := (provider := self._authority.provider()).state):
            retired_id = f"{ca.RETIRED_STATE}{state.modify_index}:{state.id}"
            await provider.save(replace(state, id=retired_id))
            await provider.forget()

    async def _ensure_root(self) -> None:
        """Creates this branch's root if it has none, once the trust domain is known."""
        authority = self._authority
        async with authority.changing:
            if (copied := self._context.store.metadata.get(FEDERATION_ANCHORS).value) is None:
                return
            await authority.adopt_trust_domain(copied.trust_domain.split(".")[0])
            await ensure_root(authority)

    async def publish_forever(self) -> None:
        """Keeps this branch's row in the record equal to its roots."""
        context = self._context
        store = context.store
        while True:
            watches = [store.connect.roots().watch, store.metadata.version().watch]
            record = context.membership.refresh()
            known = record.branch_roots.get(context.datacenter, BranchRoots(context.datacenter))
            own = replace(
                known,
                incarnation=record.roles.incarnation(context.datacenter),
                certificates=tuple(self._publishable())[:BRANCH_ROOTS_MAX],
            )
            if own.certificates and own != known:
                await context.membership.commit(replace(own, version=known.version + 1))
            await next_change(watches)

    def _publishable(self) -> Iterator[str]:
        for chain in own_certificates(self._context.store):
            if pem := _as_anchor(chain):
                yield pem
            else:
                log.error(
                    "other datacenters refuse a root of this branch because of its size, key or"
                    " subject: replace it with `proconsul connect ca set-config`"
                )


@lru_cache(maxsize=256)  # It is needed again after each row of the record.
def _as_anchor(chain: str) -> str | None:
    """Returns the first certificate, or None if other datacenters would refuse it."""
    pem = pem_of(load_certificate(chain))
    return pem if len(pem) <= BRANCH_ROOT_CHARS_MAX and is_safe_anchor(pem) else None
