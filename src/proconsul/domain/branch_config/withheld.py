"""Tells operators which config entries do not apply fully in branches. `entries.py` decides that."""

from collections.abc import Collection, Iterable
from copy import replace

from proconsul.domain.branch_config.entries import (
    SHARED_WITH,
    WITHHELD,
    entry_for,
    has_private_key,
    shared_with,
)
from proconsul.domain.enrolment.namesakes import listing
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.intentions.rivals import ordinary_source

_EFFECTS = {
    c.SERVICE_INTENTIONS: "Inside branches, the sources that need a JWT or a header's value are denied.",
    c.SERVICE_ROUTER: "Branches skip the header changes, and the routes that compare the value of a"
    " header or a query parameter.",
    c.SERVICE_SPLITTER: "Branches skip the header changes.",
}


def may_need_warning(entry: c.ConfigEntry) -> bool:
    """Returns False if `write_warning` has none, whichever branches exist."""
    return bool(shared_with(entry) or _effect(entry))


def write_warning(entry: c.ConfigEntry, branches: Collection[str]) -> str | None:
    """Returns what the writer of an entry has to know about the branches, if anything."""
    if not branches:
        return None
    named = shared_with(entry)
    if named and entry.KIND == c.DEVICES:
        return f"A branch gets only its own devices, so Meta.{SHARED_WITH} has no effect."
    if named and has_private_key(entry):
        instead = "public key" if entry.KIND == c.JWT_PROVIDER else c.FILE_SYSTEM_CERTIFICATE
        return f"No branch gets this entry, because it has a secret key. Use a {instead}."
    if unknown := sorted(named - {c.WILDCARD, *branches}):
        return f"Meta.{SHARED_WITH} names {listing(unknown)}, but there is no such branch yet."
    if effect := _effect(entry):
        return f"{effect} {_remedy('NAME')}"
    return None


def new_branch_warnings(entries: Iterable[c.ConfigEntry], branch: str) -> tuple[str, ...]:
    """Returns a warning that names the entries which a new branch will not get whole, or none."""
    names = [
        f"{entry.kind}/{entry.name}"
        for entry in entries
        if _effect(entry) or (shared_with(entry) and _withheld_fields(entry, branch) != "")
    ]
    if not names:
        return ()
    shown = ", ".join(sorted(names))
    return (f"These config entries do not apply fully in {branch}: {shown}. {_remedy(branch)}",)


def _effect(entry: c.ConfigEntry) -> str | None:
    """Describes what differs in branches, unless the entry's `Meta` says which of them get it."""
    if SHARED_WITH in (entry.meta or {}):
        return None
    if isinstance(entry, c.EdgeEntry):  # A gateway reaches a branch's services without it.
        return None
    fields = _withheld_fields(entry, c.WILDCARD)
    if fields is None:
        return "Branches do not get this entry."
    if not fields:
        return None
    return _EFFECTS.get(entry.KIND, f"Branches ignore all or a part of {fields}.")


def _withheld_fields(entry: c.ConfigEntry, branch: str) -> str | None:
    """Returns the names of the fields that differ in the branch, or None if it gets no copy."""
    if entry.KIND in (*c.LOCAL_KINDS, c.SHARED_KEYS, c.DATACENTER_GROUP, c.DEVICES):
        return ""
    if isinstance(entry, c.ServiceIntentionsConfigEntry):  # Any source may apply in some branch.
        sources = entry.sources or ()
        entry = replace(entry, sources=list(map(ordinary_source, sources)))
    copy = entry_for(entry, branch)
    return (copy.meta or {}).get(WITHHELD, "") if copy else None


def _remedy(branch: str) -> str:
    return (
        f'Such settings can hold credentials. To send them, add Meta = {{ {SHARED_WITH} = "{branch}" }}'
        ' to the entry. "*" means all branches, and "" means none.'
    )
