"""Watches: the request to repeat, whether a response is new, and the form in which handlers get it.

Follows Consul's `api/watch`. It has no I/O: `cli.agent.watch` sends the requests over HTTP, and
`app.watches` to the agent itself.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from proconsul.domain.api.client_json import check_for_client, in_client_order
from proconsul.domain.api.events import event_index
from proconsul.util.errors import ConfigError

_NOTHING = object()


class WatchError(ConfigError):
    """The parameters do not describe a watch. The message is Consul's."""


def _same(value: Any) -> Any:
    return value


@dataclass(frozen=True, slots=True)
class WatchPlan:
    """One parsed watch."""

    type: str
    path: str
    query: Mapping[str, Any]
    form: Callable[[Any], Any] = field(default=_same, compare=False)
    """Converts the response's JSON for the handlers. It depends on the type."""
    by_hash: bool = False
    """True if the hash of the response is used instead of its index."""
    datacenter: str = ""
    token: str = field(default="", repr=False)
    rest: Mapping[str, Any] = field(default_factory=dict)
    """Parameters that were excluded from parsing."""


class WatchProgress:
    """The progress of one watch. Send the request from `query`, then pass its response to `news`."""

    def __init__(self, watch: WatchPlan, *, old_events: bool = True) -> None:
        """Without `old_events`, events from before the first request are ignored."""
        self.watch = watch
        self._old_events = old_events
        self._seen: int | str | None = None
        """The index or hash of the last response; None before the first one and after a failure."""
        self._last: Any = _NOTHING
        self._last_event: int | str | None = None
        self._failures = 0

    def query(self) -> dict[str, Any]:
        """Returns the parameters of the next request."""
        query = dict(self.watch.query)
        if self._seen:
            query["hash" if self.watch.by_hash else "index"] = str(self._seen)
        return query

    def failed(self) -> bool:
        """Notes a failed request. Returns True if it should be logged: the 1st, 2nd, 4th, 8th... in a row."""
        self._failures += 1
        self._seen = None
        return self._failures.bit_count() == 1

    def news(self, response: Any, index: int) -> tuple[bool, Any]:
        """Returns whether handlers should get a response, and its form for them."""
        self._failures = 0
        watch = self.watch
        state = watch.form(response)
        if watch.type == "event":
            return self._events(state, index)
        mark = str((response or {}).get("ContentHash", "")) if watch.by_hash else index
        return self.is_news(state, mark), state

    def is_news(self, state: object, mark: int | str) -> bool:
        """Returns True if handlers should get `state`, which comes from a response with this index or
        hash."""
        self._failures = 0
        self._seen = mark
        if state == self._last:
            return False
        self._last = state
        return True

    def _events(self, events: list[Any], index: int) -> tuple[bool, list[Any]]:
        """Returns the new events. The first response counts as new even if it is empty."""
        self._seen = index
        last, self._last_event = self._last_event, index
        if last == index or (last is None and not self._old_events):
            return False, []
        for at, event in enumerate(events):
            if event_index(event["ID"]) == last:
                return True, events[at + 1 :]
        return True, events


def parse_watch(params: Mapping[str, Any], excepted: tuple[str, ...] = ()) -> WatchPlan:
    """Parses a watch. Raises `WatchError`."""
    given = _Parameters(dict(params))
    datacenter, token, kind = (given.string(name) for name in ("datacenter", "token", "type"))
    if not kind:
        raise WatchError("Watch type must be specified")
    rest: dict[str, Any] = {}
    handler_type = given.string("handler_type")
    if handler_type:
        rest["handler_type"] = handler_type
    if handler_type == "http":
        if "http_handler_config" not in given.params:
            raise WatchError("Handler type 'http' requires 'http_handler_config' to be set")
        rest["http_handler_config"] = given.params.pop("http_handler_config")
    maker = _MAKERS.get(kind)
    if maker is None:
        raise WatchError(f"Unsupported watch type: {kind}")
    path, query, form, by_hash = maker(given)
    if kind in {"services", "nodes", "service", "checks"} and (
        expression := given.string("filter")
    ):
        query["filter"] = expression
    for name in excepted:
        if name in given.params:
            rest[name] = given.params.pop(name)
    if given.params:
        raise WatchError(f"Invalid parameters: [{' '.join(sorted(given.params))}]")
    return WatchPlan(
        type=kind,
        path=path,
        query=query,
        form=form,
        by_hash=by_hash,
        datacenter=datacenter,
        token=token,
        rest=rest,
    )


class _Parameters:
    """The parameters. Each is removed when it is read, so that unknown ones remain."""

    def __init__(self, params: dict[str, Any]) -> None:
        self.params = params

    def string(self, name: str) -> str:
        value = self.params.pop(name, "")
        if not isinstance(value, str):
            raise WatchError(f"Expecting {name} to be a string")
        return value

    def flag(self, name: str) -> bool:
        value = self.params.pop(name, False)
        if not isinstance(value, bool):
            raise WatchError(f"Expecting {name} to be a boolean")
        return value

    def strings(self, name: str) -> list[str]:
        value = self.params.pop(name, [])
        if isinstance(value, str):
            return [value]
        if not isinstance(value, list):
            raise WatchError(f"Expecting {name} to be a string or []string")
        for at, item in enumerate(value):
            if not isinstance(item, str):
                raise WatchError(f"Index {at} of {name} expected to be string")
        return value

    def stale(self) -> dict[str, Any]:
        return {"stale": ""} if self.flag("stale") else {}


type _Made = tuple[str, dict[str, Any], Callable[[Any], Any], bool]


def _key(given: _Parameters) -> _Made:
    stale = given.stale()
    key = given.string("key")
    if not key:
        raise WatchError("Must specify a single key to watch")
    return f"/v1/kv/{key}", stale, lambda rows: _pair(rows[0]) if rows else None, False


def _prefix(given: _Parameters) -> _Made:
    stale = given.stale()
    prefix = given.string("prefix")
    if not prefix:
        raise WatchError("Must specify a single prefix to watch")

    def form(rows: Any) -> Any:
        return None if rows is None else [_pair(row) for row in rows]

    return f"/v1/kv/{prefix}", {**stale, "recurse": ""}, form, False


def _pair(row: dict[str, Any]) -> dict[str, Any]:
    names = ("Key", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Value")
    return {**{name: row[name] for name in names}, "Session": row.get("Session", "")}


def _services(given: _Parameters) -> _Made:
    return "/v1/catalog/services", given.stale(), _same, False


def _nodes(given: _Parameters) -> _Made:
    return "/v1/catalog/nodes", given.stale(), _same, False


def _service(given: _Parameters) -> _Made:
    stale = given.stale()
    service = given.string("service")
    if not service:
        raise WatchError("Must specify a single service to watch")
    query: dict[str, Any] = dict(stale)
    if tags := given.strings("tag"):
        query["tag"] = tags
    if given.flag("passingonly"):
        query["passing"] = "1"
    return f"/v1/health/service/{service}", query, lambda rows: list(map(_entry, rows)), False


def _entry(row: dict[str, Any]) -> dict[str, Any]:
    """Returns an instance with its fields in the order of Consul's client."""
    service = in_client_order(row["Service"])
    checks = [check_for_client(check) for check in row["Checks"]]
    return {"Node": row["Node"], "Service": service, "Checks": checks}


def _checks(given: _Parameters) -> _Made:
    stale = given.stale()
    service = given.string("service")
    state = given.string("state")
    if service and state:
        raise WatchError("Cannot specify service and state")
    path = f"/v1/health/checks/{service}" if service else f"/v1/health/state/{state or 'any'}"
    return path, stale, lambda rows: list(map(check_for_client, rows)), False


def _event(given: _Parameters) -> _Made:
    name = given.string("name")
    return "/v1/event/list", {"name": name} if name else {}, _same, False


def _connect_roots(_given: _Parameters) -> _Made:
    return "/v1/agent/connect/ca/roots", {}, _same, False


def _connect_leaf(given: _Parameters) -> _Made:
    return f"/v1/agent/connect/ca/leaf/{given.string('service')}", {}, _same, False


def _agent_service(given: _Parameters) -> _Made:
    return f"/v1/agent/service/{given.string('service_id')}", {}, _same, True


_MAKERS: dict[str, Callable[[_Parameters], _Made]] = {
    "key": _key,
    "keyprefix": _prefix,
    "services": _services,
    "nodes": _nodes,
    "service": _service,
    "checks": _checks,
    "event": _event,
    "connect_roots": _connect_roots,
    "connect_leaf": _connect_leaf,
    "agent_service": _agent_service,
}
