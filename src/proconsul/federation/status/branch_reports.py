"""Reduces the reports of a branch to what it may say about itself (ADR 61). There is no I/O here."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.federation.status.reports import Beliefs, Inspection
from proconsul.util.refusal import Refusal


def checked_inspection(
    result: Inspection | Refusal, branch: str, ours: Beliefs
) -> Inspection | Refusal:
    """Returns the result of a branch's server. It has its own keys, and only a part of the record."""
    if isinstance(result, Refusal):
        return result
    return replace(result, beliefs=replace(ours, datacenter=branch, node=result.beliefs.node))
