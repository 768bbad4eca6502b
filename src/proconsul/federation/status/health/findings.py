"""The faults that `federation status` finds apart from those of routes."""

from __future__ import annotations

from enum import StrEnum

from proconsul.domain.federation.remedies import Remedy, remedy_text
from proconsul.federation.status.blame import HEALTH
from proconsul.federation.status.reports import Probe


class Finding(StrEnum):
    """The values are causes in the JSON output."""

    STALLED = "server-stalled"
    STATE_DIFFERS = "state-differs"
    REPLICATION = "replication"
    AUTHORITY_INVALID = "authority-invalid"
    MACHINE_COPY = "machine-copy"
    MACHINE_NAMESAKE = "machine-namesake"
    MACHINE_SILENT = "machine-silent"
    MACHINE_LOCKED_OUT = "machine-locked-out"
    MACHINE_TOKEN = "machine-token"
    PROXY_TOKEN = "proxy-token"
    MACHINE_GATEWAY = "machine-gateway"
    SERVER_AWAITED = "server-awaited"
    OTHER_CLUSTER = "other-cluster"
    OTHER_GENERATION = "other-generation"
    DATA_SET_ASIDE = "data-set-aside"
    LEAF_INVALID = "leaf-invalid"
    CLOCK_SKEW = "clock-skew"
    TWO_PRIMARIES = "two-primaries"
    PRIMARY_DIFFERS = "primary-differs"
    GATEWAYS_DIFFER = "gateways-differ"
    ROOTS_DIFFER = "roots-differ"
    REVOCATIONS_DIFFER = "revocations-differ"
    RELAYS_DIFFER = "relays-differ"
    GOSSIP_KEY = "gossip-key"
    UNCHECKED = "not-checked"

    def row(self, reason: str, remedy: Remedy) -> Probe:
        """Returns the row of the report."""
        text = remedy_text(remedy)
        fault = f"{HEALTH}/{self}"
        return Probe(
            part=HEALTH, cause=self.value, reason=reason, remedy=text, steps=remedy, fault=fault
        )
