"""Each rule of scripts/conventions.py finds what it forbids, and accepts the proper form."""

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
        ("from __future__ import annotations", "evaluated lazily"),
        ("lazy from x509 import Name\nclass Row(Struct):\n  name: Name | None", "quote"),
        ("T = TypeVar('T', bound=Struct)", "in the brackets"),
        ("from msgspec.structs import asdict, replace", "copy.replace"),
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
        "lazy from x509 import Name\nclass Row(Struct):\n  name: 'Name | None'",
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


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("Popen([*OURS, 'agent', '-config-file', path])", "dev.World"),
        ("launch(program, 'agent', f'-config-dir={folder}')", "dev.World"),
        ("machine.types(f'proconsul agent -dev -bind {address} &')", "dev.World"),
        ("while not ready():\n  time.sleep(0.1)", "`until`"),
        (
            "async def f():\n  while True:\n    if await ready(): break\n    await sleep(1)",
            "`until`",
        ),
        ("def eventually(check: Callable[[], bool]): until(check, accept=bool)", "`until`"),
    ],
)
def test_a_test_may_neither_start_agents_nor_wait_in_its_own_way(text: str, advice: str) -> None:
    (message,) = messages(text, folder="tests/e2e")
    assert advice in message


@pytest.mark.parametrize(
    "text",
    [
        "world.run_agent('agent', OURS, {}, '-dev')",
        "node.stop('agent', 'connect')",
        "run([peers.nomad(), 'agent', '-config', path])",
        "while not stopped.is_set():\n  call()\n  time.sleep(0.1)",
    ],
)
def test_the_one_harness_and_loops_that_make_load_are_accepted(text: str) -> None:
    assert not messages(text, folder="tests/e2e")


def test_an_exception_that_is_no_longer_needed_must_be_removed() -> None:
    (violation,) = find_violations([("tests/e2e/setup_federation.py", "pass")])
    assert violation.message == "lower its number in scripts/harness_rules.py to 0"
