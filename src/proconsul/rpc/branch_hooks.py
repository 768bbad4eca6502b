"""Attaches the rules for branches to the forwarder (docs/design/branches.md)."""

from collections.abc import Callable, Iterable

from proconsul.rpc.from_branch import rules
from proconsul.rpc.from_branch.gate import BranchLimits
from proconsul.rpc.hooks import CallHooks
from proconsul.rpc.table import Endpoint, Method


def branch_hooks(
    limits: BranchLimits,
    datacenter: str,
    primary: Callable[[], str],
    is_branch: Callable[[str], bool],
    remote_catalog: Iterable[Endpoint],
) -> CallHooks:
    """While `datacenter` is a branch, the endpoints of `remote_catalog` answer for other datacenters."""
    substitutes = {endpoint.method: endpoint for endpoint in remote_catalog}

    def check_redirect(named: str) -> None:
        if is_branch(named):
            raise rules.misdirected_write(named)

    def substitute(method: Method, is_own: bool) -> Endpoint | None:
        if not is_branch(datacenter):
            return None
        if method not in substitutes:
            rules.check_outgoing(method, datacenter, primary(), is_own=is_own)
        return substitutes.get(method)

    return CallHooks(branch_limits=limits, check_redirect=check_redirect, substitute=substitute)
