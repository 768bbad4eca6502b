"""Every command reads a file as people save it, or refuses it with the cause."""

import codecs
import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp

import pytest

import proconsul
from proconsul.cli.command import CLIENT_FLAGS
from proconsul.cli.main import COMMANDS, load_command, main
from tests.unit.cli.cli_support import Agent, fake_agent
from tests.unit.cli.saved_files import ELSEWHERE, NO_TEXT, READERS, Reader, companions

type Run = Callable[[Reader, Callable[[str], bytes]], tuple[int, str]]
each_reader = pytest.mark.parametrize("reader", READERS, ids=lambda reader: reader.line)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    return companions(tmp_path_factory.mktemp("companions"))


@pytest.fixture(scope="module")
def agent() -> Iterator[Agent]:
    with pytest.MonkeyPatch.context() as patch, fake_agent(patch) as running:
        running.responses = Responses()
        # The rows with s3:// stop at their configuration. If they did not, they would stay on this machine.
        patch.setenv("AWS_S3_ENDPOINT", f"http://127.0.0.1:{running.server.server_port}")
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_EC2_METADATA_DISABLED"):
            patch.setenv(name, "true")
        yield running


class Responses(dict[str, tuple[int, object]]):
    """Has what commands read before they write. All else fails, once the request is recorded."""

    def get(self, key: str, default: object = None) -> tuple[int, object]:  # type: ignore[override]
        if re.match(r"GET /v1/(acl/(role|token|auth-method)/|agent/service/)", key):
            proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
            return 200, {"Config": {}, "Datacenter": "dc1", **proxy}
        return (200, True) if re.match(r"PUT /v1/(kv|agent)/", key) else (400, "enough")


@pytest.fixture
def run(
    agent: Agent,
    files: dict[str, bytes],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Run:
    """Returns the status, and the command's requests and output."""

    def run_with(reader: Reader, save: Callable[[str], bytes]) -> tuple[int, str]:
        monkeypatch.chdir(mkdtemp(dir=tmp_path))
        text = reader.text or files[reader.name].decode()
        for name, data in (files | {reader.name: save(text)}).items():
            Path(name).write_bytes(data)
        agent.requests.clear()
        status = main(reader.line.replace("{}", reader.name).split())
        seen = [
            f"{method} {target} {_readable(body)} token={token};"
            for method, target, body, token in agent.requests
        ]
        return status, "\n".join([*seen, *capsys.readouterr()])

    return run_with


def _readable(body: bytes) -> str:
    with suppress(ValueError):
        return json.dumps(json.loads(body), ensure_ascii=False)
    return body.decode(errors="replace")


def _powershell(text: str) -> bytes:
    return codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le")


def _notepad(text: str) -> bytes:
    return text.replace("\n", "\r\n").encode("utf-8-sig")


@each_reader
@pytest.mark.parametrize("save", [_powershell, pytest.param(_notepad, marks=pytest.mark.ci)])
def test_a_file_with_a_byte_order_mark_is_read(
    reader: Reader, save: Callable[[str], bytes], run: Run
) -> None:
    assert reader.expected in run(reader, save)[1]


@each_reader
def test_windows_1252_is_refused_unless_the_format_ignores_that_text(
    reader: Reader, run: Run, agent: Agent
) -> None:
    status, seen = run(reader, lambda text: f"\n# Zoë\n{text}".encode("cp1252"))
    if reader.skips_text:
        assert reader.expected in seen
        return
    assert status != 0
    assert f"{reader.name}: line 2 is not UTF-8 text: save it as UTF-8" in seen
    assert all(method == "GET" for method, *_ in agent.requests)


@pytest.mark.ci
@pytest.mark.parametrize(
    "reader",
    # The others would go on with an empty configuration, and start an agent or a download.
    [row for row in READERS if row.name != "agent.hcl" or row.line.startswith("validate")],
    ids=lambda reader: reader.line,
)
def test_no_content_gives_a_traceback_or_a_silent_success(reader: Reader, run: Run) -> None:
    damages: list[Callable[[str], bytes]] = [
        lambda _: b" \n",
        lambda _: b'{"a":' * 5000,
        lambda _: b"[1]",
        lambda text: text.encode("utf-16-le"),
        lambda text: text.encode()[: len(text) // 2],
        lambda text: text.replace('"', "\u201d").replace(" ", "\u00a0").encode(),
        lambda text: re.sub("[ëü]", r"\\ud800", text).encode(),
    ]
    assert reader.expected not in run(reader, lambda _: b"")[1], "the row proves nothing"
    for damage in damages:
        assert run(reader, damage)[1].strip()


def _command_of(line: str) -> str:
    return max((name for name in COMMANDS if f"{line} ".startswith(f"{name} ")), key=len)


@pytest.mark.ci
def test_every_command_whose_help_names_a_file_is_in_the_table() -> None:
    """If this fails, add a row to `READERS`, or the name to `NO_TEXT`."""
    listed = {(_command_of(row.line), word) for row in READERS for word in ("", *row.line.split())}
    missing = []
    for name in COMMANDS:
        command = load_command(name)
        inputs = [
            f"-{flag.name}"
            for flag in command.flags
            if flag.value_name
            and flag not in CLIENT_FLAGS
            and re.search(r"(?i)\bfiles?\b|@(?!\.)|standard input", f"{flag.name} {flag.usage}")
        ]
        if re.search(r"FILE|DIRECTORY| @ |standard\s+input", command.usage + command.description):
            inputs.append("")
        missing += [
            f"{name} {flag}"
            for flag in inputs
            if (name, flag) not in listed and (flag or name) not in ELSEWHERE | NO_TEXT
        ]
    assert not missing


_OWN_FORMATS = {
    "app/invitation.py", "cli/agent/debug.py", "cli/saved_tokens.py", "dev/socket_observer.py",
    "gitops/reftable.py", "gossip/keyring_file.py", "host/firewall/gateway_limit.py",
    "host/firewall/rules.py", "host/setup/enrolment.py", "mesh/traffic_redirection.py",
    "raft/snapshots.py", "runtime/portable.py", "server/health/integrity_alerts.py",
    "server/lifecycle/takeover.py", "server/standing/disk.py", "telemetry/host_metrics.py",
    "testing/world_runner.py", "util/closed_upstreams.py",
}  # fmt: skip
"""These modules read text that only we, git or the kernel write."""


@pytest.mark.ci
def test_text_that_people_write_is_decoded_only_by_the_one_reader() -> None:
    """If this fails, use `runtime.text_file`."""
    root = Path(proconsul.__file__).parent
    decodes = re.compile(r'(?<!regular_file)\.read_text\b|\bopen\((?![^)]*"[wax]")[^)]*encoding=')
    found = {
        str(path.relative_to(root))
        for path in root.rglob("*.py")
        if decodes.search(path.read_text(encoding="utf-8"))
    }
    assert not found - _OWN_FORMATS
