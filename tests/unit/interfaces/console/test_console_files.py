"""How an agent serves the console. What the console does is tested in tests/e2e/test_console.py."""

import gzip
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from proconsul.app.http import _console_routes
from proconsul.config.errors import SettingError
from proconsul.config.load import load_config
from proconsul.interfaces.console.files import PAGE
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.routes import build_api
from tests.support import peers
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import get

SEARCH = (
    r"\??\.(?:split|match|matchAll|search|replace\w*|includes|startsWith|endsWith|\w*[iI]ndexOf)\("
)
PROSE = (
    r"\b(?i:reason|what|condition|title|caveat|detail|output|description|message|warning|error)\b"
)
WORDS = r"(?:[A-Za-z][:;,.]? | [A-Za-z])"
PARSES_ENGLISH = re.compile(
    "|".join([
        r"\bRemedy\b",
        rf"{PROSE}(?:\.\w+\(\))?{SEARCH}",
        rf"\.(?:test|exec)\([\w.?]*{PROSE}",
        rf'(?:{SEARCH}|[!=]== |case |RegExp\()["`][^"`]*{WORDS}',
        rf"(?:[(!]|[=,&|] |return )/(?![*/ ])[^/]*{WORDS}[^/]*/",
    ])
)  # fmt: skip
"""Finds the text of a remedy, a search in a field for people, and a search for several words."""


def agent(*flags: str) -> HttpApi:
    config = load_config(("-data-dir=/nonexistent/d", "-bind=127.0.0.1", "-node=n1", *flags)).config
    return build_api(FakeAgent(), runtime_config(ui=config.ui), *_console_routes(config))


@pytest.mark.parametrize(
    "flag", ["-ui", "-dev", "-hcl=ui = true", "-hcl=ui_config { enabled = true }"]
)
def test_the_root_leads_to_an_enabled_console(flag: str) -> None:
    api = agent(flag)
    assert b"Location: /ui/\r\n" in get(api, "/").head
    assert b"Location: /ui/\r\n" in get(api, "/ui").head
    assert get(api, "/ui/").body == (PAGE / "index.html").read_bytes()


@pytest.mark.parametrize("flags", [(), ("-dev", "-hcl=ui = false")])
def test_a_disabled_console_does_not_exist(flags: tuple[str, ...]) -> None:
    api = agent(*flags)
    assert get(api, "/").body.startswith(b"Consul Agent: UI disabled")
    assert get(api, "/ui/").status == 404


def test_the_content_path_moves_the_console() -> None:
    api = agent("-ui", "-ui-content-path=a/b/c/d/e/f")
    assert b"Location: /a/b/c/d/e/f/\r\n" in get(api, "/").head
    assert get(api, "/a/b/c/d/e/f/lib/api.js").status == 200
    assert get(api, "/ui/").status == 404


@pytest.mark.parametrize("path", ["/", "/v1/", "/v1/kv/", "/a b/", "/a/../b/", "a/b/c/d/e/f/g"])
def test_unusable_content_paths_are_refused(path: str) -> None:
    with pytest.raises(SettingError, match="ui-content-path"):
        agent("-ui", f"-ui-content-path={path}")


def test_the_policy_forbids_foreign_scripts_and_markup_from_text() -> None:
    head = get(agent("-ui"), "/ui/").head
    assert b"default-src 'none'; script-src 'self';" in head
    assert b"require-trusted-types-for 'script'; trusted-types 'none'" in head


def test_files_are_compressed_and_not_sent_twice() -> None:
    api = agent("-ui")
    first = get(api, "/ui/icon.svg", accept_encoding="gzip")
    assert gzip.decompress(first.body) == (PAGE / "icon.svg").read_bytes()
    tag = first.head.decode().split("ETag: ")[1].split()[0]
    assert get(api, "/ui/icon.svg", if_none_match=tag).status == 304
    assert get(api, "/ui/main.js", if_none_match=tag).status == 200


def test_a_directory_replaces_the_console_and_nothing_outside_it_is_served(tmp_path: Path) -> None:
    (tmp_path / "site/empty").mkdir(parents=True)
    (tmp_path / "site/index.html").write_text("mine")
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "site/link").symlink_to(tmp_path / "secret")
    api = agent("-ui", f"-ui-dir={tmp_path}/site")
    assert get(api, "/ui/").body == b"mine"
    for detour in ("..%2Fsite", f"%2F{tmp_path}/site"):
        assert get(api, f"/ui/{detour}/index.html").status == 404
    for name in ("..%2Fsecret", f"%2F{tmp_path}/secret", "link", "empty/", "x" * 5000):
        assert get(api, f"/ui/{name}").status == 404


@pytest.mark.parametrize(
    "line",
    [
        "const NEXT_STEP = /; (?=on |run )/g;",
        'text.replace(/^Bad request: /, "")',
        'text.includes("Permission denied")',
        'text === "No cluster leader"',
        'gap.Reason.toLowerCase().includes("timeout")',
        "TIMEOUT.test(error.message)",
        "steps(gap.Remedy)",
    ],
)
def test_the_search_for_parsed_english_finds_its_usual_forms(line: str) -> None:
    assert PARSES_ENGLISH.search(line)


def test_the_console_parses_no_english() -> None:
    lines = [line for path in PAGE.rglob("*.js") for line in path.read_text().splitlines()]
    assert lines
    assert not list(filter(PARSES_ENGLISH.search, lines)), "let the server send this as a field"


@pytest.mark.ci
@pytest.mark.peer
def test_a_note_that_needs_attention_is_not_green(tmp_path: Path) -> None:
    page = shutil.copytree(PAGE, tmp_path / "page")
    (page / "package.json").write_text('{"type": "module"}')
    (page / "note.js").write_text("""
        import { causes } from "./screens/causes.js";
        globalThis.requestAnimationFrame = () => {};
        const note = { State: "works", Problem: { Reason: "", Steps: [] }, Symptoms: [], Links: [] };
        console.log(JSON.stringify(causes({ Causes: [note], Datacenters: [] })));
    """)
    view = subprocess.check_output([peers.node(), page / "note.js"], text=True, timeout=60)
    assert 'unknown"' in view
    assert 'good"' not in view
