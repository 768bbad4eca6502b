"""The methods and the quotas of a branch."""

from proconsul.rpc.from_branch.quota import IN_FLIGHT_MAX, Quota
from proconsul.rpc.methods import METHODS
from scripts.references.markdown import code, table


def render() -> list[str]:
    methods = (
        (code(name), "read" if method.is_read else "write", method.branch.summary)
        for name, method in sorted(METHODS.items())
        if method.branch is not None
    )
    quotas = (
        (quota.unit, f"{quota.rate:,}", f"{quota.burst:,}", str(IN_FLIGHT_MAX.get(quota, "")))
        for quota in Quota
    )
    return [
        "## Methods",
        table(("Method", "Kind", "What the branch does"), methods),
        "## Quotas",
        table(("Quota", "Per second", "Burst", "Concurrent"), quotas),
    ]
