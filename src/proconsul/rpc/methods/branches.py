"""The RPCs by which a branch replicates its view of the primary's data (ADR 61).

A branch of 0.3.0 has no other replication than these lists. Keep while 0.3.0 is reachable.
"""

from __future__ import annotations

from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import StandingReport
from proconsul.rpc.methods import acl, mesh
from proconsul.rpc.table import Access, BranchAccess, Empty, Method, RequestT, ResponseT, Routing

_BATCH_BYTES_MAX = 256 << 10
"""Replication asks for up to 4,096 IDs in one request."""


class ServerGeneration(GoStruct, frozen=True):
    """Tells whether a server has the state from before its datacenter was recovered."""

    name: str = ""
    lineage: Lineage | None = None
    last_term: Uint64 = 0

    @classmethod
    def of(cls, report: StandingReport | None) -> ServerGeneration:
        """Returns this part of a server's report. An older server gives none."""
        return cls(report.name, report.lineage or None, report.last_term) if report else cls()


def _view_of(
    method: Method[RequestT, ResponseT], name: str, summary: str
) -> Method[RequestT, ResponseT]:
    access = BranchAccess(summary, request_bytes_max=_BATCH_BYTES_MAX)
    return Method(name, method.request, method.response, access=Access.SERVERS, branch=access)


# fmt: off
BRANCH_ANONYMOUS_TOKEN = _view_of(acl.ACL_TOKEN_READ, "Branch.AnonymousToken",
    "Reads the anonymous token, by which it recognises the primary.")
BRANCH_TOKEN_LIST = _view_of(acl.ACL_TOKEN_LIST, "Branch.TokenList",
    "Lists the global tokens that grant something in the branch, with derived secrets.")
BRANCH_TOKENS = _view_of(acl.ACL_TOKEN_BATCH_READ, "Branch.Tokens",
    "Reads the global tokens that grant something in the branch, with derived secrets.")
BRANCH_POLICY_LIST = _view_of(acl.ACL_POLICY_LIST, "Branch.PolicyList",
    "Lists the policies that are valid in the branch.")
BRANCH_POLICIES = _view_of(acl.ACL_POLICY_BATCH_READ, "Branch.Policies",
    "Reads the rules of the policies that are valid in the branch.")
BRANCH_ROLES = _view_of(acl.ACL_ROLE_LIST, "Branch.Roles",
    "Lists the roles that grant something in the branch.")
BRANCH_CONFIG_ENTRIES = _view_of(mesh.CONFIG_ENTRY_LIST_ALL, "Branch.ConfigEntries",
    "Lists the config entries of services, without the fields that can hold credentials.")
BRANCH_INTENTIONS = _view_of(mesh.INTENTION_LIST, "Branch.Intentions",
    "Lists the intentions, without the fields that can hold credentials.")
BRANCH_GENERATION = Method("Branch.Generation", Empty, ServerGeneration, Routing.HERE, access=Access.SERVERS,
    branch=BranchAccess("Learns whether the server has missed a recovery of its datacenter."))

BRANCH_VIEWS: dict[Method, Method] = {
    acl.ACL_TOKEN_READ: BRANCH_ANONYMOUS_TOKEN,
    acl.ACL_TOKEN_LIST: BRANCH_TOKEN_LIST,
    acl.ACL_TOKEN_BATCH_READ: BRANCH_TOKENS,
    acl.ACL_POLICY_LIST: BRANCH_POLICY_LIST,
    acl.ACL_POLICY_BATCH_READ: BRANCH_POLICIES,
    acl.ACL_ROLE_LIST: BRANCH_ROLES,
    mesh.CONFIG_ENTRY_LIST_ALL: BRANCH_CONFIG_ENTRIES,
    mesh.INTENTION_LIST: BRANCH_INTENTIONS,
}
"""What the replication of a branch calls in place of each read of a full member."""
