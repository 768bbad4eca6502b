"""`People.*`: lists and removes people in the primary (docs/design/certificates.md).

A person is known if a token's description names her, or if she has got a token or a leaf here since her
last removal.
"""

import logging
from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import filterfalse

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import BASELINE
from proconsul.domain.acl import oidc
from proconsul.domain.acl.people import LATER_CHARACTERS, NAME, person_of
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.removed_people import PersonRemoval, removals_of
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import people as p
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state.table import AUTH_METHODS, TOKENS
from proconsul.state.watch import QueryResult

log = logging.getLogger("proconsul.acl")


def creation_time_ns(context: ServerContext, token: ACLToken, now_ns: int) -> int:
    """Returns a new token's creation time. A person's is after her last removal, whatever the clocks say."""
    name = person_of(token)
    removed_ns = removals_of(context.membership.refresh(), name).latest_ns if name else 0
    return max(now_ns, removed_ns + 1)


async def note_token(context: ServerContext, token: ACLToken) -> None:
    """Notes the creation time of a person's token before it is stored.

    A removal ends the tokens that were created until its time. Suppose that a fast clock has dated a token
    13:00, she logs out, and she is removed at 12:10. A restore would revive that token. The note outlasts
    both the logout and the restore, so the removal is dated 13:00 instead.

    Raises Raft's errors, and `RequestError` if a full member would ignore the removal of this person.
    """
    name = person_of(token)
    if not LATER_CHARACTERS.isdisjoint(name):
        _require_later_names(context, name)
    if not name or not context.config.agent_ca.enabled:
        return
    removals = removals_of(context.membership.refresh(), name)
    empty_note = p.CertifiedPerson(name, closed_ns=removals.closed_ns)
    await context.update_record(
        p.CERTIFIED_PEOPLE, lambda note: (note or empty_note).with_token(token), name
    )


def _require_later_names(context: ServerContext, name: str) -> None:
    consequence = f"would ignore a removal of {name}"
    if refusal := context.raft_servers().refusal(Capability.PERSON_NAMES, consequence):
        raise RequestError(refusal.reason)
    outdated = context.replicas.datacenters_without(Capability.PERSON_NAMES)
    if full_members := list(filterfalse(context.membership.roles.is_branch, outdated)):
        raise RequestError(
            f"{', '.join(full_members)} {consequence}: first upgrade the servers there"
        )


async def stored_tokens(system: AclSystem) -> QueryResult[dict[str, list[ACLToken]]]:
    """Returns the tokens of each person who has any, including expired and revoked ones."""
    query = system.rows.all(TOKENS, lambda token: bool(person_of(token)))
    index, tokens, watch = await run_steps(query)
    found: dict[str, list[ACLToken]] = {}
    for token in tokens:
        found.setdefault(person_of(token), []).append(token)
    return QueryResult(index, found, watch)


class _People:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context

    async def list_all(self, _request: DCSpecificRequest, call: Call) -> p.PersonList:
        call.authorizer.require("acl:read")
        tokens = await self._tokens()
        certified = self._context.store.metadata.all(p.CERTIFIED_PEOPLE).value
        names = sorted({*tokens, *(row.name for row in certified)})
        people = (self._summarize(name, tokens[name]) for name in names)
        return p.PersonList(tuple(person for person in people if person.last_sign_in))

    async def remove(self, request: p.RemovePersonRequest, call: Call) -> p.PersonRemovalReport:
        """Removes a person, even an unknown one, because other sites may have signed leaves for her."""
        call.authorizer.require("acl:write")
        name = request.name
        if not NAME.fullmatch(name):
            raise RequestError("that is no person's name: see `proconsul people list`")
        tokens = (await self._tokens())[name]
        if any(token.secret_id == request.token for token in tokens):
            raise RequestError(f"{name} cannot remove herself: run this with another token")
        person = self._summarize(name, tokens)
        # A branch copies the exclusions from the primary.
        outdated = self._context.replicas.datacenters_without(BASELINE.capabilities)
        outdated = tuple(filterfalse(self._context.membership.roles.is_branch, outdated))
        report = p.PersonRemovalReport(person, await self._providers(person), outdated)
        if not request.dry_run:
            await self._commit(name, tokens, closes=not request.keep_connections)
            log.warning("an operator removed a person: name=%s", name)
        return report

    async def _commit(self, name: str, tokens: Sequence[ACLToken], *, closes: bool) -> None:
        """Records the removal, and then deletes her tokens.

        The record alone makes the tokens invalid, so the leader may fail between the two steps.
        """
        context = self._context
        previous_ns = removals_of(context.membership.refresh(), name).latest_ns
        note = context.store.metadata.get(p.CERTIFIED_PEOPLE, name).value or p.CertifiedPerson(name)
        # An earlier leader's clock may have been ahead of ours.
        created_ns = max([note.signed_in_ns, *(token.created_ns for token in tokens)])
        at_ns = max(context.unix_ns(), previous_ns + 1, created_ns)
        await context.membership.commit(PersonRemoval(name, at_ns).row(closes=closes))
        if accessors := [token.accessor_id for token in (await self._tokens())[name]]:
            await context.apply(MessageType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(accessors))

    async def _tokens(self) -> defaultdict[str, list[ACLToken]]:
        return defaultdict(list, (await stored_tokens(self._system)).value)

    def _summarize(self, name: str, stored: Sequence[ACLToken]) -> p.PersonSummary:
        """Returns what the primary knows of a person. A sign-in before her last removal does not count."""
        context = self._context
        removed_ns = removals_of(context.membership.refresh(), name).latest_ns
        tokens = [token for token in stored if not context.membership.ledger.is_revoked(token)]
        valid = [token for token in tokens if not token.is_expired(context.unix_ns())]
        note = context.store.metadata.get(p.CERTIFIED_PEOPLE, name).value
        certified = note or p.CertifiedPerson(name)
        signed_in_ns = max([certified.signed_in_ns, *(token.created_ns for token in tokens)])
        signed_in = datetime.fromtimestamp(signed_in_ns // 10**9, UTC)
        auth_methods = {*certified.auth_methods, *(token.auth_method for token in tokens)}
        return p.PersonSummary(
            name=name,
            roles=tuple(sorted({link.name for token in valid for link in token.roles or ()})),
            active=len(valid),
            last_sign_in=f"{signed_in:%Y-%m-%dT%H:%M:%SZ}" if signed_in_ns > removed_ns else "",
            auth_methods=tuple(sorted(auth_methods - {""})),
            identities=certified.identities,
        )

    async def _providers(self, person: p.PersonSummary) -> tuple[str, ...]:
        """Returns her auth methods that still exist. If none is known, any provider may have her name."""
        rows = (await run_steps(self._system.rows.all(AUTH_METHODS, lambda _: True))).value
        if person.auth_methods:
            return tuple(row.name for row in rows if row.name in person.auth_methods)
        return tuple(row.name for row in rows if row.type == oidc.TYPE)


def endpoints(system: AclSystem) -> list[Endpoint]:
    people = _People(system)
    return [
        Endpoint(methods.PEOPLE_LIST, Cost.ROWS, people.list_all, system.check),
        Endpoint(methods.PEOPLE_REMOVE, Cost.WRITE, people.remove, system.check),
    ]
