"""Selects the ACL policies, roles and tokens that a branch gets, and derives their secrets.

A branch has to resolve global tokens by itself, but its thief must not learn a secret that works elsewhere.
So a branch's copy of a token has a *derived secret*: a one-way function of the real secret, the branch's name
and its incarnation. That works only in this branch. The copy also lacks all policies, roles and identities
that are limited to other datacenters. The first matching row decides:

    the token                                                        the branch gets
    is local, is revoked, or has no accessor ID                      no copy
    is the anonymous token                                           a copy with the same secret
    has a secret that the branch could guess                         no copy
    has no policy, role or identity that is valid in the branch      no copy
    is any other                                                     a copy with a derived secret

The branch could test guesses against a derived secret. So a secret counts as guessable unless it is a UUID,
and also if the token's accessor ID, description or name contains it. A token from before Consul 1.4 that has
no policies, roles or identities at all is copied with its own rules.

Requests that are forwarded to a branch have their tokens replaced by the same rules.

The real secret is the key of the derivation, so there is no further key to store, rotate or restore.

See docs/design/branches.md.
"""

from collections.abc import Iterable
from copy import replace

from msgspec import UNSET

from proconsul.domain.acl import types as t
from proconsul.domain.acl.branch_secrets import PUBLIC_SECRETS, derive_secret
from proconsul.domain.acl.identities import embedded_policy, has_links
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.rpc.to_branch.requests import TokenTranslation
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.goquote import go_quote
lazy from proconsul.domain.federation.token_ledger import TokenLedger
lazy from proconsul.server.context import ServerContext
lazy from proconsul.state.acl_queries import AclQueries


class BranchAcls:
    """A full member's ACLs as one branch sees them. Replication and forwarded requests both follow it."""

    def __init__(self, rows: AclQueries, ledger: TokenLedger, branch: str) -> None:
        self._rows = rows
        self._ledger = ledger
        self.branch = branch
        self._incarnation = ledger.record.roles.incarnation(branch)

    def policy(self, policy: t.ACLPolicy | None) -> t.ACLPolicy | None:
        """Returns the policy if it names no datacenters or names the branch, and otherwise None."""
        return policy if policy and self._in_scope([policy]) else None

    def role(self, role: t.ACLRole | None) -> t.ACLRole | None:
        """Returns the part of a role that is valid in the branch, or None if there is none."""
        if role is None:
            return None
        copy = self._narrowed(role)
        has_identities = copy.service_identities or copy.node_identities or copy.templated_policies
        return copy.hashed() if copy.policies or has_identities else None

    def token(self, token: t.ACLToken) -> t.ACLToken | None:
        """Returns the branch's copy of a token, or None if it gets none."""
        if token.local or not token.accessor_id or self._ledger.is_revoked(token):
            return None
        if has_links(token):  # its legacy rules must not take effect once the links are gone
            token = replace(token, type="", rules="")
        stored = self._rows.stored
        roles = [link for link in token.roles or () if self.role(stored(ROLES, link.id))]
        copy = replace(self._narrowed(token), roles=roles or None)
        if token.secret_id in PUBLIC_SECRETS:
            return copy.hashed()
        if _is_exposed(token) or not (has_links(copy) or embedded_policy(copy)):
            return None
        return replace(copy, secret_id=self.derive(token.secret_id)).hashed()

    def secret(self, secret: str) -> str:
        """Returns the secret that replaces a token in a request to the branch.

        The first matching row decides:

            the secret                              result
            is empty or the anonymous one           the same secret
            could be guessed by the branch          `PermissionDeniedError`
            is unknown to this server               the derived secret, as the branch may have it first
            is of a token that has a copy           the derived secret
            is of a token without a copy            "", so the request becomes anonymous
        """
        if secret in PUBLIC_SECRETS:
            return secret
        token = self._rows.token_by_secret(secret).value
        if _is_exposed(token or t.ACLToken(secret_id=secret)):
            raise PermissionDeniedError(
                f"the branch {self.branch} could guess the secret of this token:"
                " use one whose secret `proconsul acl token create` has generated"
            )
        if token is None:  # replication may reach the branch before it reaches this server
            return self.derive(secret)
        copy = self.token(token)
        return copy.secret_id if copy else ""

    def is_secret(self, text: str) -> bool:
        """Returns True if a token of this datacenter has this secret. The anonymous token does not count."""
        return text not in PUBLIC_SECRETS and self._rows.token_by_secret(text).value is not None

    def derive(self, secret: str) -> str:
        """Returns the secret of a token's copy. The caller must have checked that it gets one."""
        return derive_secret(secret, self.branch, self._incarnation)

    def scopes(self, row: t.ACLToken | t.ACLRole) -> set[str]:
        """Returns the datacenters that a row's policies and identities name, also through a token's roles."""
        stored = self._rows.stored
        links = row.roles if isinstance(row, t.ACLToken) else None
        roles = filter(None, (stored(ROLES, link.id) for link in links or ()))
        grantees: list[t.ACLToken | t.ACLRole] = [row, *roles]
        names: set[str] = set()
        for grantee in grantees:
            names.update(node.datacenter for node in grantee.node_identities or ())
            policies = [stored(POLICIES, link.id) for link in grantee.policies or ()]
            for rows in (policies, grantee.service_identities, grantee.templated_policies):
                names.update(*(row.datacenters or () for row in rows or () if row))
        return names

    def _narrowed[GranteeT: (t.ACLToken, t.ACLRole)](self, grantee: GranteeT) -> GranteeT:
        """Returns a token or a role with only the policies and identities that are valid in the branch."""
        links = grantee.policies or ()
        policies = [link for link in links if self.policy(self._rows.stored(POLICIES, link.id))]
        nodes = [node for node in grantee.node_identities or () if node.datacenter == self.branch]
        return replace(
            grantee,
            policies=policies or None,
            service_identities=self._in_scope(grantee.service_identities or ()) or None,
            node_identities=nodes or None,
            templated_policies=self._in_scope(grantee.templated_policies or ()) or UNSET,
        )

    def _in_scope[ScopedT: (t.ACLPolicy, t.ACLServiceIdentity, t.ACLTemplatedPolicy)](
        self, rows: Iterable[ScopedT]
    ) -> list[ScopedT]:
        return [row for row in rows if not row.datacenters or self.branch in row.datacenters]


def translation_for(context: ServerContext, datacenter: str) -> TokenTranslation | None:
    """Returns how to replace the tokens in a request to a datacenter, or None if they stay as they are.

    They stay within one datacenter, and between full members. A branch removes the token from every request
    that leaves it, since its certificate is its only credential. A full member translates those for a branch.
    """
    roles = context.membership.roles
    if not roles.confined or datacenter == context.datacenter:
        return None
    branch = datacenter if roles.is_branch(datacenter) else ""
    if context.is_branch:
        return TokenTranslation(branch, token=lambda _: "", is_secret=lambda _: True)
    if not branch:
        return None
    view = BranchAcls(context.store.acl, context.membership.ledger, branch)
    return TokenTranslation(branch, view.secret, view.is_secret)


def copy_for_operator(context: ServerContext, token: t.ACLToken, branch: str) -> t.ACLToken:
    """Returns a token as a branch has it, without calling the branch. Raises `DomainError`."""
    if context.is_branch:
        raise DomainError("a branch cannot derive secrets: run this at a full member")
    if branch not in context.membership.roles.branches:
        raise DomainError(f"{go_quote(branch)} is not a branch: see `proconsul federation status`")
    if copy := BranchAcls(context.store.acl, context.membership.ledger, branch).token(token):
        return copy
    raise DomainError(
        f"{branch} gets no copy of the token {token.accessor_id}: it must be global, have a generated"
        " secret, and grant something there"
    )


def _is_exposed(token: t.ACLToken) -> bool:
    """Returns True if the secret may be a word, or is repeated in a field that is not secret."""
    public = f"{token.accessor_id} {token.description} {token.name or ''}".lower()
    return not is_uuid(token.secret_id) or token.secret_id.lower() in public
