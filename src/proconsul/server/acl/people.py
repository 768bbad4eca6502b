"""`People.*`: lists and removes people in the primary (docs/design/certificates.md).

A person is listed if a token's description names her, if she has SSH keys, if she has got a token or a leaf
here since her last removal, or if that removal was an expiry.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from copy import replace
from datetime import UTC, datetime
from itertools import filterfalse
lazy from difflib import get_close_matches

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import BASELINE
from proconsul.domain.acl import oidc
from proconsul.domain.acl.people import LATER_CHARACTERS, NAME, person_of
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import Revocation
from proconsul.domain.federation.removed_people import (
    PersonRemoval,
    removals_of,
    removed_names,
    ssh_access_of,
    was_known,
)
from proconsul.domain.federation.ssh_grants import SshGrant
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import people as p
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.other_sites import knowledge_of
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state.table import AUTH_METHODS, TOKENS
from proconsul.state.watch import QueryResult
from proconsul.util.steps import map_rows

log = logging.getLogger("proconsul.acl")

SIMILARITY_MIN = 0.75
"""By the ratio of `difflib`. One wrong letter among four reaches it."""


def creation_time_ns(context: ServerContext, token: ACLToken, now_ns: int) -> int:
    """Returns a new token's creation time. A person's is after her last removal, whatever the clocks say."""
    name = person_of(token)
    removed_ns = removals_of(context.membership.refresh(), name).latest_ns if name else 0
    return max(now_ns, removed_ns + 1)


def next_time_ns(context: ServerContext, name: str) -> int:
    """Returns a time after her removals and the changes of her SSH access, whatever the clocks say."""
    record = context.membership.refresh()
    grant = record.ssh_grants.get(name) or SshGrant(name)
    return max(context.unix_ns(), max(removals_of(record, name).latest_ns, *grant.times_ns) + 1)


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


async def tokens_of(system: AclSystem, name: str) -> list[ACLToken]:
    """Returns the stored tokens of one person, including expired and revoked ones."""
    query = system.rows.all(TOKENS, lambda token: person_of(token) == name)
    return (await run_steps(query)).value


def role_names(token: ACLToken) -> tuple[str, ...]:
    """Returns the sorted names of a token's roles. The token must come from a query, which fills them in."""
    return tuple(sorted(link.name for link in token.roles or ()))


def exclusively(context: ServerContext, name: str) -> AbstractAsyncContextManager[None]:
    """Returns the lock under which a person is added or removed."""
    return context.exclusively(("person", name))


async def end_tokens(
    system: AclSystem, name: str, rows_of: Callable[[PersonRemoval], Iterable[Row]]
) -> None:
    """Commits the rows of a removal that covers all her tokens, and then deletes those.

    The record alone makes the tokens invalid, so the leader may fail between the two steps.
    """
    context = system.context
    tokens = await tokens_of(system, name)
    # An earlier leader's clock may have been ahead of ours.
    created_ns = max([_note(context, name).signed_in_ns, *(token.created_ns for token in tokens)])
    at_ns = max(next_time_ns(context, name), created_ns)
    await context.membership.commit(*rows_of(PersonRemoval(name, at_ns)))
    if accessors := [token.accessor_id for token in await tokens_of(system, name)]:
        await context.apply(MessageType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(accessors))


def _note(context: ServerContext, name: str) -> p.CertifiedPerson:
    return context.store.metadata.get(p.CERTIFIED_PEOPLE, name).value or p.CertifiedPerson(name)


def summarize(context: ServerContext, name: str, stored: Sequence[ACLToken]) -> p.PersonSummary:
    """Returns what the primary knows of a person. A sign-in before her last removal does not count."""
    removed_ns = removals_of(context.membership.refresh(), name).latest_ns
    tokens = [token for token in stored if not context.membership.ledger.is_revoked(token)]
    valid = [token for token in tokens if not token.is_expired(context.unix_ns())]
    note = _note(context, name)
    signed_in_ns = max([note.signed_in_ns, *(token.created_ns for token in tokens)])
    signed_in = datetime.fromtimestamp(signed_in_ns // 10**9, UTC)
    auth_methods = {*note.auth_methods, *(token.auth_method for token in tokens)}
    former_roles = None if valid else _roles_at_expiry(context, note, tokens)
    return p.PersonSummary(
        name=name,
        roles=former_roles or tuple(sorted({role for row in valid for role in role_names(row)})),
        active=len(valid),
        last_sign_in=f"{signed_in:%Y-%m-%dT%H:%M:%SZ}" if signed_in_ns > removed_ns else "",
        auth_methods=tuple(sorted(auth_methods - {""})),
        identities=note.identities,
        expired=former_roles is not None,
        ssh=ssh_access_of(context.membership.current, name),
    )


def _roles_at_expiry(
    context: ServerContext, note: p.CertifiedPerson, expired: Sequence[ACLToken]
) -> tuple[str, ...] | None:
    """Returns the roles of a person without a valid token, or None unless she counts as expired.

    An expiry has three stages: the token is still stored, only her note remains, and the membership record
    has it. The last one outlasts restores and promotions, and ends with a removal or a new token.
    """
    if expired:
        last = max(expired, key=lambda token: token.expires_ns or 0)
        return None if last.auth_method else role_names(last)
    record = context.membership.refresh()
    removal = PersonRemoval(note.name, removals_of(record, note.name).latest_ns)
    if note.signed_in_ns > removal.at_ns:
        return note.roles if 0 < note.expires_ns <= context.unix_ns() else None
    return removal.roles_in(record) if removal.is_expiry(record) else None


def _is_listed(person: p.PersonSummary) -> bool:
    return bool(person.last_sign_in or person.expired or person.ssh)


def _similar_names(name: str, listed: Sequence[str]) -> tuple[str, ...]:
    """Returns the names that may have been meant, such as `ada@example.com` for `ada`, or the reverse."""
    user = name.partition("@")[0]
    by_user = {other: other.partition("@")[0] for other in listed}
    close = {
        *get_close_matches(name, listed, cutoff=SIMILARITY_MIN),
        *get_close_matches(user, set(by_user.values()), cutoff=SIMILARITY_MIN),
    }
    return tuple(
        other for other in listed if other.startswith(user) or close & {other, by_user[other]}
    )


class _People:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context

    async def list_all(self, _request: DCSpecificRequest, call: Call) -> p.PersonList:
        call.authorizer.require("acl:read")
        return p.PersonList(await self._listed())

    async def _listed(self) -> tuple[p.PersonSummary, ...]:
        context = self._context
        tokens = (await stored_tokens(self._system)).value
        noted = (row.name for row in context.store.metadata.all(p.CERTIFIED_PEOPLE).value)
        record = context.membership.refresh()
        names = sorted({*tokens, *noted, *record.ssh_grants, *removed_names(record)})
        steps = map_rows(names, lambda name: summarize(context, name, tokens.get(name, ())))
        return tuple(filter(_is_listed, await run_steps(steps)))

    async def remove(self, request: p.RemovePersonRequest, call: Call) -> p.PersonRemovalReport:
        """Removes a person, even an unknown one, because a silent site may have signed leaves for her."""
        call.authorizer.require("acl:write")
        name = request.name
        if not NAME.fullmatch(name):
            raise RequestError("that is no person's name: see `proconsul people list`")
        async with exclusively(self._context, name):
            tokens = await tokens_of(self._system, name)
            if any(token.secret_id == request.token for token in tokens):
                raise RequestError(f"{name} cannot remove themselves: run this with another token")
            report = await self._report(summarize(self._context, name, tokens))

            def rows_of(removal: PersonRemoval) -> Iterator[Revocation]:
                yield removal.row(closes=not request.keep_connections)
                if not report.known:
                    yield removal.unknown_mark()

            if not request.dry_run:
                await end_tokens(self._system, name, rows_of)
                log.warning("an operator removed a person: name=%s", name)
        return report

    async def _report(self, person: p.PersonSummary) -> p.PersonRemovalReport:
        """The other sites are asked only about a name that the primary has never known."""
        context = self._context
        # A branch copies the exclusions from the primary.
        outdated = context.replicas.datacenters_without(BASELINE.capabilities)
        outdated = tuple(filterfalse(context.membership.roles.is_branch, outdated))
        report = p.PersonRemovalReport(person, await self._providers(person), outdated, known=True)
        if _is_listed(person):
            return report
        listed = [row.name for row in await self._listed()]
        report = replace(report, similar=_similar_names(person.name, listed))
        if was_known(context.membership.refresh(), person.name):
            return report
        by_site = await knowledge_of(context, self._system.sites, person.name)
        if any(by_site.values()):
            return report
        unanswered = tuple(site for site, is_known in by_site.items() if is_known is None)
        return replace(report, known=False, unanswered=unanswered)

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
