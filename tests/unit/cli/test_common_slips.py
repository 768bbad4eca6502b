"""A command that is nearly right gets the spelling that was meant."""

from pathlib import Path

import pytest

from proconsul.cli.main import main
from tests.unit.cli.cli_support import fake_agent


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("kv import saved.json", "write '@saved.json'"),
        ("acl policy create -name p -rules saved.json", "write '@saved.json'"),
        ("connect dial -service admin dc:factory1/plc", "write plc.factory1"),
        ("intention create dc:main/admin factory1/plc", "write dc:SITE/SERVICE"),
        ("lock backup -n=2 ./backup.sh", "put options before the prefix"),
        ("validate windows.hcl", r"write a backslash as \\"),
    ],
)
def test_a_slip_is_refused_with_the_right_spelling(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    line: str,
    advice: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("saved.json").write_text("[]")
    Path("windows.hcl").write_text(r'data_dir = "C:\proconsul"')
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/agent/self"] = 200, {"Config": {}}
        agent.responses["/v1/acl/replication"] = 200, {}
        agent.responses["/v1/internal/config/review"] = 400, "namespaces"
        agent.responses["/v1/acl/policy"] = 500, "Failed to parse ACL rules"
        assert main(line.split()) == 1
    assert advice in capsys.readouterr().err
