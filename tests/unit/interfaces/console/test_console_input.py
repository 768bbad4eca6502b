"""What the console's fields accept, and when it asks before a write, in Node.js."""

import pytest

from tests.unit.interfaces.console.conftest import Evaluate

pytestmark = [pytest.mark.peer, pytest.mark.ci]

ATTEMPT = """
function attempt(action) {
  try { return action() ?? null; } catch (error) { return error.message; }
}
"""


def test_durations_are_spelled_as_on_the_command_line(evaluate: Evaluate) -> None:
    script = """
    import { parseDuration } from "./lib/input.js";
    const nowMs = new Date("2027-01-05T23:00").getTime();
    const result = input.map(([text, mayBeEndless]) =>
      attempt(() => parseDuration(text, "TTL", { mayBeEndless, startsNow: true, nowMs })));
    """
    valid = {"": None, "Never": None, "unlimited": None, " 30d ": "720h", "1h30m": "1h30m"}
    valid["2027-01-05"] = "3600s"
    invalid = ["soon", "8", "-1h", "2027-01-04", "2027-02-30", "never", "0", "0d", "0.0h0m"]
    cases = [(text, True) for text in valid] + [(text, False) for text in invalid]
    results = evaluate(ATTEMPT + script, cases)
    assert results[: len(valid)] == list(valid.values())
    assert all(text.startswith('"TTL" takes a duration') for text in results[len(valid) :])


def test_a_last_day_of_an_auth_method_is_a_time_and_never_a_duration(evaluate: Evaluate) -> None:
    script = """
    import { parseDuration } from "./lib/input.js";
    import { chosenExpiry } from "./screens/auth-methods.js";
    process.env.TZ = "Europe/Berlin";
    const chosen = ([MaxTokenTTL, lastDay, MaxExpirationTime]) =>
      attempt(() => chosenExpiry({ MaxTokenTTL, lastDay }, { MaxExpirationTime }, true));
    const result = [attempt(() => parseDuration("2099-01-31", "TTL")), ...input.map(chosen)];
    """
    end = {"MaxExpirationTime": "2099-01-31T23:00:00.000Z"}
    noon = "2020-01-31T12:00:00Z"
    cases = {
        ("8h", "2099-01-31", ""): {"MaxTokenTTL": "8h"} | end,
        ("2099-01-31", "", ""): end,
        ("", "2020-01-31", noon): {"MaxExpirationTime": noon},
        ("", "", noon): {"MaxExpirationTime": "never"},
        ("", "2020-01-31", ""): "The last day must be today or later, as YYYY-MM-DD.",
        ("", "2099-02-30", ""): "The last day must be today or later, as YYYY-MM-DD.",
    }
    refusal = '"TTL" takes a duration such as 8h or 30d, or Never.'
    assert evaluate(ATTEMPT + script, list(cases)) == [refusal, *cases.values()]


@pytest.mark.parametrize(
    ("zone", "day", "end"),
    [
        ("Pacific/Kiritimati", "2027-01-31", "2027-01-31T10:00"),
        ("Pacific/Pago_Pago", "2027-01-31", "2027-02-01T11:00"),
        ("Asia/Kathmandu", "2027-12-31", "2027-12-31T18:15"),
        ("Europe/Berlin", "2027-10-31", "2027-10-31T23:00"),
        ("America/Santiago", "2023-09-02", "2023-09-03T04:00"),
        ("America/Santiago", "2023-09-03", "2023-09-04T03:00"),  # It began at 01:00.
    ],
)
def test_a_last_day_ends_at_local_midnight_and_is_shown_as_typed(
    evaluate: Evaluate, zone: str, day: str, end: str
) -> None:
    script = """
    import { endOfDayMs, lastDayOf } from "./lib/input.js";
    process.env.TZ = input[0];
    const end = new Date(endOfDayMs(input[1])).toISOString();
    const result = [end.slice(0, 16), lastDayOf(end)];
    """
    assert evaluate(script, [zone, day]) == [end, day]


def test_a_typed_entry_is_identified_in_any_spelling(evaluate: Evaluate) -> None:
    script = """
    import { identityOf } from "./screens/config-entries.js";
    const result = input.map((entry) => Object.values(identityOf(entry)).join(" "));
    """
    entries = [{"kind": "a", "name": "b"}, {"KIND": "a", "NAME": "b"}, {"kind": "mesh"}]
    assert evaluate(script, entries) == ["a b", "a b", "mesh mesh"]


def test_a_binding_rule_names_what_its_variables_can_give(evaluate: Evaluate) -> None:
    script = """
    import { canBind } from "./screens/acl-doubts.js";
    const result = input.filter((pattern) => canBind(pattern, "team-web"));
    """
    naming = ["team-web", "Team-Web", "team-${value.name}", "${value.a}-${value.b}"]
    assert evaluate(script, [*naming, "team", "team.web", "ops-${value.name}", "("]) == naming


def test_deleting_the_auth_method_of_the_token_in_use_asks_first(evaluate: Evaluate) -> None:
    script = """
    import { agentFeed } from "./parts/reads.js";
    import { checkOwnLogin } from "./screens/acl-doubts.js";
    globalThis.sessionStorage = { getItem: () => "secret" };
    agentFeed().value = { Datacenter: "dc2", PrimaryDatacenter: "dc1" };
    const result = [];
    for (const [token, dc] of input) {
      globalThis.fetch = async () => Response.json(token);
      result.push(await checkOwnLogin("sso", dc).then(() => "", (doubt) => doubt.message));
    }
    """
    own = {"AuthMethod": "sso"}
    local = own | {"Local": True}
    asked = [(own, "dc1"), (local, "dc2")]
    unaffected = [(own, "dc2"), (local, "dc1"), ({"AuthMethod": "ci"}, "dc1"), ({}, "dc1")]
    messages = evaluate(script, asked + unaffected)
    assert all("is from sso, so this signs you out" in text for text in messages[: len(asked)])
    assert messages[len(asked) :] == [""] * len(unaffected)


def test_an_accepted_change_does_not_cover_the_next_one(evaluate: Evaluate) -> None:
    script = """
    import { indexIfUnchanged } from "./lib/doubts.js";
    const result = input.map((stored) => {
      try { return indexIfUnchanged({ Action: "allow", SecretID: "s", ModifyIndex: 1 }, stored); }
      catch (doubt) { doubt.accept(); return JSON.parse(doubt.versions[1]); }
    });
    """
    same = {"Action": "allow", "SecretID": "s", "ModifyIndex": 7, "Status": {"Conditions": []}}
    denial = same | {"Action": "deny", "ModifyIndex": 8}
    assert evaluate(script, [same, denial, denial, denial | {"Description": "later"}]) == [
        7,
        {"Action": "deny", "SecretID": "<hidden>"},
        8,
        {"Action": "deny", "SecretID": "<hidden>", "Description": "later"},
    ]
