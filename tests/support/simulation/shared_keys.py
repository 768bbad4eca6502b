"""Shares keys in a simulated federation, and reads the copies and their findings."""

import base64
from collections.abc import Mapping
from typing import Any

from proconsul.domain.kv.txn import TXN_OPS_MAX
from proconsul.util.steps import batched
from tests.support.simulation.machine import Machine

PREFIX = "prices/"
NAME = "prices"


def entry(**fields: Any) -> dict[str, Any]:
    """Returns an entry that shares `PREFIX` with all datacenters, unless `fields` say otherwise."""
    return {"Kind": "shared-keys", "Name": NAME, "Prefix": PREFIX, "Datacenters": ["*"], **fields}


def share(machine: Machine, **fields: Any) -> None:
    assert machine.put("/v1/config", entry(**fields))


def end_sharing(machine: Machine, name: str = NAME) -> None:
    machine.run(f"config delete -kind shared-keys -name {name}")


def operations(values: Mapping[str, str | None]) -> list[dict[str, Any]]:
    """Returns a transaction that writes these keys. None deletes one."""
    return [
        {"KV": {"Verb": "delete", "Key": key}}
        if value is None
        else {"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value.encode()).decode()}}
        for key, value in values.items()
    ]


def write(machine: Machine, values: Mapping[str, str | None]) -> None:
    """Writes the keys in as few transactions as possible."""
    for batch in batched(operations(values), TXN_OPS_MAX):
        machine.put("/v1/txn", batch)


def keys_at(machine: Machine, prefix: str = PREFIX) -> dict[str, str]:
    response = machine.http("GET", f"/v1/kv/{prefix}?recurse&stale")
    assert response.status in (200, 404), response.body
    rows = response.json() if response else ()
    return {row["Key"]: base64.b64decode(row["Value"] or "").decode() for row in rows}


def await_keys(machine: Machine, values: Mapping[str, str], timeout_s: float = 60) -> None:
    def has_keys() -> bool:
        assert keys_at(machine) == values
        return True

    machine.federation.until(has_keys, timeout_s)


def is_read_only(machine: Machine, prefix: str = PREFIX) -> bool:
    """Tries a write that changes nothing."""
    response = machine.http("DELETE", f"/v1/kv/{prefix}absent")
    assert response or b"read-only copy" in response.body, response.body
    return not response


def findings_at(machine: Machine) -> dict[tuple[str, str], str]:
    """Returns the reasons that `federation status` gives about shared keys, by datacenter and cause."""
    return {
        (found["Datacenter"], found["Cause"]): found["Reason"]
        for found in machine.get("/v1/internal/federation-status")["Findings"]
        if found["Cause"].startswith("keys-")
    }
