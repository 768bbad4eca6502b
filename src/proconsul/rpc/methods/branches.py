"""The RPCs by which a branch checks the primary before it believes `Replication.Changes`.

See docs/design/branches.md.
"""

from proconsul.domain.acl.requests import ACLTokenGetRequest, ACLTokenResponse
from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import StandingReport
from proconsul.rpc.methods import acl
from proconsul.rpc.table import Access, BranchAccess, Empty, Method, Routing


class ServerGeneration(GoStruct, frozen=True):
    """Tells whether a server has the state from before its datacenter was recovered."""

    name: str = ""
    lineage: Lineage | None = None
    last_term: Uint64 = 0

    @classmethod
    def of(cls, report: StandingReport | None) -> ServerGeneration:
        """Returns this part of a server's report. Consul gives none."""
        return cls(report.name, report.lineage or None, report.last_term) if report else cls()


# fmt: off
BRANCH_ANONYMOUS_TOKEN = Method("Branch.AnonymousToken", ACLTokenGetRequest, ACLTokenResponse,
    access=Access.SERVERS,
    branch=BranchAccess("Reads the anonymous token, by which it recognises the primary."))
BRANCH_GENERATION = Method("Branch.Generation", Empty, ServerGeneration, Routing.HERE, access=Access.SERVERS,
    branch=BranchAccess("Learns whether the server has missed a recovery of its datacenter."))

IN_A_BRANCH: dict[Method, Method] = {acl.ACL_TOKEN_READ: BRANCH_ANONYMOUS_TOKEN}
"""What a branch calls in place of a read of a full member."""
