"""Each rule of scripts/conventions.py finds what it forbids, and accepts the proper form."""

from __future__ import annotations

import pytest

from scripts.conventions import find_violations


def messages(*texts: str, folder: str = "src/proconsul/cli") -> list[str]:
    sources = [(f"{folder}/m{number}.py", text) for number, text in enumerate(texts)]
    return [violation.message for violation in find_violations(sources)]


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("rows, sender = [], me()", "bind one name"),
        ("count, name = count + 1, ''", "bind one name"),
        ("try: pass\nexcept OSError:\n  self.a, self.b = 1, 2", "bind one name"),
        ("def why_not() -> str: return '' if root() else 'not root'", "Refusal | None"),
        ("def _refusal() -> str | None: ...", "Refusal | None"),
        ("async def call() -> str:\n  'Returns why it failed.'\n  return ''", "Refusal | None"),
        ("def check_weights() -> str | None: ...", "Refusal | None"),
        ("def call() -> str:\n  'Calls. Returns the reason.'\n  return ''", "Refusal | None"),
        ("def is_credible(): ...", '"authorized"'),
        ("os.fdatasync(descriptor)", "assumes Linux"),
        ('open(f"/proc/{pid}/stat")', "assumes Linux"),
        ("replace(row, severity=Severity.WARNING)", "a view decides nothing"),
        ("severity = Severity.CRITICAL if is_full else None", "a view decides nothing"),
        ("finding.cause is storage.DISK_LOW", "a view decides nothing"),
        ("row.cause in ('denied', 'offline')", "a view decides nothing"),
        ("PATIENCE_S = 3", '"timeout"'),
        ("client.get(f'/v1/kv/{key}')", "proconsul.client"),
    ],
)
def test_a_violation_is_reported_with_its_remedy(text: str, advice: str) -> None:
    (message,) = messages(text)
    assert advice in message


@pytest.mark.parametrize(
    "text",
    [
        "replace(row, severity=finding.severity)",
        "row.cause == root.cause",
        "a, b = b, a",
        "batch, self._pending = self._pending, []",
        "host, port = address",
        "def why_not() -> Refusal | None: return None",
        "def leader_name() -> str: return ''",
    ],
)
def test_the_proper_form_is_accepted(text: str) -> None:
    assert messages(text) == []


def test_a_public_class_of_the_package_has_one_definition() -> None:
    assert messages("class Plan: ...", "class Plan: ...") == [
        "rename Plan: src/proconsul/cli/m0.py has a class of that name"
    ]
    assert messages("class _Plan: ...", "class _Plan: ...") == []
    assert messages("class Plan: ...", "class Plan: ...", folder="tests") == []
