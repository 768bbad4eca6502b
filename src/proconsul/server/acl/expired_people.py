"""Records the expiry of a person's last token from `people add`, which closes her connections.

The record has it as a removal, with her roles. She stays listed until an operator removes or renews her.

Her certificates expire with that token, but an open connection outlasts them. A sign-in does not count: its
tokens expire every day, and each removal changes all proxies.

The routine waits until the token is deleted, because the reaper decides whether the clock can be trusted. So
it notes the expiry while the token is still stored.

See docs/design/certificates.md.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from copy import replace
from itertools import filterfalse

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.removed_people import PEOPLE_MAX, PersonRemoval, removals_of
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, CertifiedPerson
from proconsul.rpc.blocking import next_change
from proconsul.server.acl.people import exclusively, role_names, stored_tokens, tokens_of
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.state.table import TOKENS

log = logging.getLogger("proconsul.acl")

PAUSE_S = 10.0
"""The least time between two scans of the tokens. A token of `people add` lasts at least a minute."""
REMOVALS_PER_SCAN = PEOPLE_MAX // 2
"""Sites learn of removals from the anchors, which have only the last `PEOPLE_MAX` people."""
WAIT_S_MAX = 3600.0
"""The wall clock may jump while the leader waits for an expiry."""


async def remove_expired_forever(system: AclSystem) -> None:
    """Runs on the primary's leader."""
    context = system.context
    tokens: dict[str, list[ACLToken]] = {}
    version = -1
    while True:
        if context.raft_servers().refusal(Capability.PERSON_EXPIRY, "cannot store an expiry"):
            await asyncio.sleep(PAUSE_S)
            continue
        watch = context.store.acl.changes()
        changed = context.store.changed_since(version, TOKENS.index)
        version = context.store.version
        if changed is None or _concern_people(context, changed, tokens):
            tokens = (await stored_tokens(system)).value
        # A restore can bring back a token that an expiry or another role has ended.
        is_revoked = context.membership.ledger.is_revoked
        holders = set[str]()
        for name, own in tokens.items():
            if live := list(filterfalse(is_revoked, own)):
                holders.add(name)
                await _note_expiry(context, name, live)
        notes = context.store.metadata.all(CERTIFIED_PEOPLE).value
        ending = [note for note in notes if note.expires_ns and note.name not in holders]
        due = [note for note in ending if note.expires_ns <= context.unix_ns()]
        for note in due[:REMOVALS_PER_SCAN]:
            await _remove(system, note)
        for note in ending:
            # Her token was deleted before its time, so a renewal must not return its roles unasked.
            if note.roles and note not in due:
                await context.update_record(
                    CERTIFIED_PEOPLE, lambda latest: latest and replace(latest, roles=()), note.name
                )
        await asyncio.sleep(PAUSE_S)
        waits_s = ((note.expires_ns - context.unix_ns()) / 1e9 for note in ending)
        await next_change([watch], max(0.0, min([WAIT_S_MAX, *waits_s])))


def _concern_people(
    context: ServerContext, changed: set[str], of_people: Mapping[str, Sequence[ACLToken]]
) -> bool:
    """Returns True if one of the tokens with these keys is a person's, or was among `of_people`."""
    rows = TOKENS.rows(context.store.tables)
    earlier = (TOKENS.key(token) for own in of_people.values() for token in own)
    return not changed.isdisjoint(earlier) or any(
        person_of(rows[key]) for key in changed if key in rows
    )


async def _note_expiry(context: ServerContext, name: str, tokens: Sequence[ACLToken]) -> None:
    """Notes when her last token expires, or 0 if that is a sign-in's or lasts for ever, and its roles."""
    last = max(tokens, key=lambda token: (not token.expires_ns, token.expires_ns or 0))
    expires_ns = 0 if last.auth_method else last.expires_ns or 0
    stored = context.store.metadata.get(CERTIFIED_PEOPLE, name).value
    keeps_roles = expires_ns and context.raft_servers().has(Capability.PERSON_ROLES)
    roles = role_names(last) if keeps_roles else ()
    if (expires_ns, roles) != ((stored.expires_ns, stored.roles) if stored else (0, ())):
        closed_ns = removals_of(context.membership.refresh(), name).closed_ns
        empty = CertifiedPerson(name, closed_ns=closed_ns)
        await context.update_record(
            CERTIFIED_PEOPLE,
            lambda note: replace(
                (note or empty).with_token(last), expires_ns=expires_ns, roles=roles
            ),
            name,
        )


async def _remove(system: AclSystem, note: CertifiedPerson) -> None:
    """The removal is dated at the expiry, so it spares a token that is being created right now.

    After an expiry by a fast clock, her next token is dated in the future, possibly after its own end. The
    removal then has that date, which a renewal would share.
    """
    context = system.context
    async with exclusively(context, note.name):
        at_ns = note.expires_ns
        if note.signed_in_ns > context.unix_ns():
            tokens = await tokens_of(system, note.name)
            if all(map(context.membership.ledger.is_revoked, tokens)):
                at_ns = note.signed_in_ns
        if (
            removals_of(context.membership.refresh(), note.name).latest_ns
            < note.signed_in_ns
            <= at_ns
        ):
            removal = PersonRemoval(note.name, at_ns)
            await context.membership.commit(removal.expiry(), removal.former_roles(note.roles))
            log.info("the last token of a person has expired: name=%s", note.name)
    await context.update_record(
        CERTIFIED_PEOPLE,
        lambda latest: latest and replace(latest, expires_ns=0, roles=()),
        note.name,
    )
