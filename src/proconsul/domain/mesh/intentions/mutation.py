"""The rules by which the state machine of Consul 1.9 and later changes one source of an entry.

Consul's leader leaves the validation to the state machine, so we must accept exactly the same changes.
Our own leader writes whole entries, under the stricter rules of `service_intentions`.
"""

from copy import replace

from proconsul.domain.base import is_nil
from proconsul.domain.mesh.config_entries.entry import META_VALUE_LENGTH_MAX, meta_problems
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionPermission
from proconsul.domain.mesh.config_entries.match_checks import METHODS
from proconsul.domain.mesh.config_entries.service_intentions import (
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.intentions import types as ixn

_ACTIONS = (ixn.ALLOW, ixn.DENY)


def mutated(
    entry: ServiceIntentionsConfigEntry, op: str, mutation: ixn.IntentionMutation
) -> ServiceIntentionsConfigEntry | None:
    """Returns the changed entry, which may have no sources left, or None if there is nothing to delete.

    Raises `InvalidIntentionError` if Consul refuses the change.
    """
    sources = list(entry.sources or ())
    by_name = op == ixn.UPSERT or (op == ixn.DELETE and not mutation.id)
    # By name, Consul takes the first source, even if it is in a peer.
    keys = [source.name if by_name else source.legacy_id for source in sources]
    key = mutation.source.name if by_name else mutation.id
    is_found = op != ixn.CREATE and key in keys
    if op == ixn.DELETE and by_name and not is_found:
        return None
    if not by_name and not (all(keys) and (op == ixn.CREATE or is_found)):
        raise ixn.InvalidIntentionError(
            f"the intentions of {entry.name!r} cannot be changed by this ID"
        )
    at = keys.index(key) if is_found else len(keys)
    sources[at : at + 1] = [] if op == ixn.DELETE else [mutation.value or SourceIntention()]
    entry = entry.with_sources(
        replace(source.without_id(), legacy_meta=source.legacy_meta or None)
        if by_name
        else replace(source, legacy_meta=source.legacy_meta or {})
        for source in sources
    )
    if sources and not _is_valid(entry, with_ids=not by_name):
        raise ixn.InvalidIntentionError(f"the intentions of {entry.name!r} would become invalid")
    return entry


def written_over(
    entry: ServiceIntentionsConfigEntry, stored: ServiceIntentionsConfigEntry
) -> tuple[ServiceIntentionsConfigEntry, bool]:
    """Returns the entry as it can replace `stored`, and whether a source had to lose its ID for that.

    A source keeps its time of creation, and cannot get another ID.
    """
    ids = {
        (old.peer, old.name): old.legacy_id for old in stored.sources or () if not old.datacenter
    }
    times = {
        old.legacy_id: old.raw_legacy_create_time
        for old in stored.sources or ()
        if old.legacy_id and not is_nil(old.raw_legacy_create_time)
    }
    sources = list(entry.sources or ())
    lost_id = False
    for at, new in enumerate(sources):
        if new.legacy_id and ids.get((new.peer, new.name), new.legacy_id) != new.legacy_id:
            sources[at] = new.without_id()
            lost_id = True
        elif new.legacy_id in times:
            sources[at] = replace(new, raw_legacy_create_time=times[new.legacy_id])
    return replace(entry, sources=sources or entry.sources), lost_id


def _is_valid(entry: ServiceIntentionsConfigEntry, *, with_ids: bool) -> bool:
    sources = entry.sources or []
    names = [entry.name, *(source.name for source in sources)]
    if with_ids:
        fits_api = not entry.meta and all(map(_is_legacy, sources))
    else:
        fits_api = not any(source.legacy_meta for source in sources)
    return (
        fits_api
        and all(name == ixn.WILDCARD or (name and ixn.WILDCARD not in name) for name in names)
        and len({(source.peer, source.name) for source in sources}) == len(sources)
        and not (entry.name == ixn.WILDCARD and entry.has_permissions)
        and "" not in entry.jwt_providers()
        and all(map(_is_valid_source, sources))
    )


def _is_legacy(source: SourceIntention) -> bool:
    return bool(source.legacy_id) and not (
        source.peer
        or source.permissions
        or any(map(is_nil, (source.raw_legacy_create_time, source.raw_legacy_update_time)))
        or any(meta_problems(source.legacy_meta))
    )


def _is_valid_source(source: SourceIntention) -> bool:
    return (
        source.type == ixn.SOURCE_CONSUL
        and not source.sameness_group
        and ixn.WILDCARD not in source.peer
        and len(source.description.encode("utf-8", "surrogateescape")) <= META_VALUE_LENGTH_MAX
        and source.action in (("",) if source.permissions else _ACTIONS)
        and all(map(_is_valid_permission, source.permissions or ()))
    )


def _is_valid_permission(permission: IntentionPermission) -> bool:
    http = permission.http
    if http is None or permission.action not in _ACTIONS or not http.is_understood:
        return False
    methods = http.methods or []
    headers = http.header or []
    alternatives: list[tuple[object, ...]] = [(http.path_exact, http.path_prefix, http.path_regex)]
    alternatives += [(h.present, h.exact, h.prefix, h.suffix, h.contains, h.regex) for h in headers]
    return (
        all(sum(map(bool, values)) <= 1 for values in alternatives)
        and all(path[:1] in ("", "/") for path in (http.path_exact, http.path_prefix))
        and all(header.name for header in headers)
        and not any(header.ignore_case and (header.present or header.regex) for header in headers)
        and len(set(methods) & set(METHODS)) == len(methods)
    )
