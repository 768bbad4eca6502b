"""The operator's edits of a service's file survive `services add`, and conflicts are named."""

import json
import random
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.config.schema import CHECK, SERVICE
from proconsul.host.services import definition, edits
from proconsul.host.services.definition import DeclaredUpstream, Definition, Document
from proconsul.util.command_errors import CommandError

DB = DeclaredUpstream("db", "", 20000)
WEB = Definition("web", "web", 80, "", (DB,), sidecar_port=21000, token="secret")
SIDECAR = ("service", "connect", "sidecar_service")
UPSTREAMS = (*SIDECAR, "proxy", "upstreams")
WITH_FLAGS = {"name", "id", "port", "token", "tags", "meta", "check", "connect", "http", "tcp"}
EDITS: list[tuple[tuple[Any, ...], Any]] = [
    *((("service", key), "mine") for key in sorted(SERVICE.keys() - WITH_FLAGS)),
    *((("service", "check", key), "mine") for key in sorted(CHECK.keys() - WITH_FLAGS)),
    (("watches",), [{"type": "nodes"}]),
    (("service", "tags"), ["mine", "mine"]),
    (("service", "meta", "Team"), ""),
    ((*SIDECAR, "tags"), ["mine"]),
    ((*SIDECAR, "proxy", "config", "local_request_timeout_ms"), 0),
    ((*SIDECAR, "proxy", "expose", "checks"), False),
    ((*UPSTREAMS, 0, "config", "limits", "max_connections"), 5),
    ((*UPSTREAMS, 0, "mesh_gateway", "mode"), "remote"),
    (UPSTREAMS, [{"destination_name": "db", "destination_type": "prepared_query"}]),
    (UPSTREAMS, [{"destination_name": "mine", "local_bind_port": 7000}]),
    (UPSTREAMS, [{"destination_name": "socket", "local_bind_socket_path": "/run/mine"}]),
]


def edited(document: Document, changes: list[tuple[tuple[Any, ...], Any]]) -> Document:
    """Sets each value at its path. A list is appended."""
    for (*parents, key), value in changes:
        node: Any = document
        for parent in parents:
            node = node[parent] if isinstance(node, list) else node.setdefault(parent, {})
        node[key] = node.get(key, []) + value if isinstance(value, list) else value
    return document


def unordered(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: unordered(value[key]) for key in sorted(value)}
    return sorted(map(unordered, value), key=str) if isinstance(value, list) else value


def some_flags(rng: random.Random) -> Definition:
    aliases = rng.sample([("127.128.0.1", 5432), ("fd00::1", 5432)], rng.randrange(3))
    others = [DeclaredUpstream("db", "dc2", 20001), DeclaredUpstream("db", "", 20002, "dc2")]
    return replace(
        WEB,
        port=rng.choice((80, 81)),
        address=rng.choice(("127.0.0.1", "172.18.0.2", "fd00::2")),
        check_path=rng.choice(("", "/health")),
        upstreams=(replace(DB, aliases=tuple(aliases)), *rng.sample(others, rng.randrange(3))),
        tags=tuple(rng.sample("abc", rng.randrange(3))),
        meta={key: rng.choice("xy") for key in rng.sample(("team", "tier"), rng.randrange(3))},
        token=rng.choice(("secret", "another")),
    )


def install(folder: Path, service: Definition, document: Document) -> None:
    definition.path_of(folder, "web").write_text(json.dumps(document))
    edits.save_base(folder, service)


def test_editing_and_changing_the_flags_give_the_same_file_in_either_order(tmp_path: Path) -> None:
    for seed in range(25):
        rng = random.Random(seed)
        changes = rng.sample(EDITS, rng.randrange(len(EDITS)))
        service = some_flags(rng)
        document = edited(service.document(), changes)
        for _ in range(3):
            assert definition.parse(definition.encode(service.document())) == service
            install(tmp_path, service, document)
            service = some_flags(rng)
            document = json.loads(edits.with_edits(tmp_path, service))
            assert unordered(document) == unordered(edited(service.document(), changes)), seed


def test_a_file_of_an_earlier_release_keeps_its_edits(tmp_path: Path) -> None:
    changes = [(("service", "tags"), ["mine"]), (("service", "check", "interval"), "1s")]
    definition.path_of(tmp_path, "web").write_text(json.dumps(edited(WEB.document(), changes)))
    moved = replace(WEB, port=81)
    assert json.loads(edits.with_edits(tmp_path, moved)) == edited(moved.document(), changes)


def test_a_sidecar_with_its_own_metadata_still_accepts_no_calls(tmp_path: Path) -> None:
    install(tmp_path, WEB, edited(WEB.document(), [((*SIDECAR, "meta", "a"), "b")]))
    assert edits.with_edits(tmp_path, replace(WEB, port=0)).count("outbound-only") == 2


@pytest.mark.parametrize(
    ("path", "value", "flags", "message"),
    [
        (("service", "port"), 82, {"port": 81}, "service.port, and the options set it to 81"),
        (("service", "meta", "a"), "x", {"meta": {"a": "y"}}, "service.meta.a,"),
        (("service", "check", "timeout"), "1s", {"port": 0}, "check, and the options remove"),
        ((*UPSTREAMS, 0, "config", "a"), 1, {"upstreams": ()}, "name=db], and the options remove"),
        (("service", "Tags"), ["a"], {"tags": ("b",)}, "service.Tags in lower case"),
    ],
)
def test_a_conflict_is_named(
    tmp_path: Path, path: tuple[Any, ...], value: Any, flags: Any, message: str
) -> None:
    install(tmp_path, WEB, edited(WEB.document(), [(path, value)]))
    with pytest.raises(CommandError, match=message):
        edits.with_edits(tmp_path, replace(WEB, **flags))
