"""Which messages follow from the findings of all sites over time."""

from copy import replace

from proconsul.diagnostics.alerts import decision
from proconsul.diagnostics.alerts.decision import AlertState, advance
from proconsul.diagnostics.alerts.knowledge import ReceiverKnowledge
from proconsul.diagnostics.alerts.problems import ProblemKey, Sites, observe
from proconsul.diagnostics.alerts.wording import LABEL_CHARS_MAX, label_of, message_of
from proconsul.diagnostics.overview.server_findings import missed_snapshots
from proconsul.domain.diagnosis.catalog import CAUSES, cause_named
from proconsul.domain.diagnosis.causes import health, routes, services
from proconsul.domain.diagnosis.findings import Cause, FaultPlace, Finding
from proconsul.domain.diagnosis.site_report import DownService, SiteReport
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport

FINE = [], SiteReport(leader="s1")
DOWN = "Problem: in shop, plc is down"
UP = "Ended: in shop, plc is down"


class Chat:
    """Looks every five seconds, and accepts every message."""

    def __init__(self) -> None:
        self.state = AlertState(0.0)
        self._known = ReceiverKnowledge()

    def during(self, seconds: int, **sites: tuple[list[Finding], SiteReport | None]) -> list[str]:
        seen = observe({"hub": FINE, "shop": FINE, **sites}, "hub")
        titles = []
        for _ in range(seconds // 5):
            self.state = advance(self.state, seen, self.state.looked_at + 5)
            if news := self._known.news(self.state):
                titles.append(message_of(news).title)
                self._known.note_attempt(news)
                self._known.note_acceptance(news)
        return titles


def dead(
    *names: str, cause: Cause = services.UNHEALTHY, address: str = "10.0.0.5:502"
) -> tuple[list[Finding], SiteReport]:
    findings = [cause.found(datacenter="shop", node="box", service=name) for name in names]
    down = tuple(DownService(name, "box", "application", 1, address) for name in names)
    return findings, SiteReport(down=down, leader="s1")


def silent(cause: Cause = routes.SITE_SILENT, fault: str = "") -> tuple[list[Finding], None]:
    return [
        replace(cause.found(datacenter="shop"), fault=FaultPlace.parse(fault) if fault else None)
    ], None


def test_a_problem_is_sent_after_a_minute_and_its_end_after_another() -> None:
    chat = Chat()
    assert chat.during(60, shop=dead("plc")) == []
    assert chat.during(5, shop=dead("plc")) == [DOWN]
    assert chat.during(7200, shop=dead("plc")) == []
    assert chat.during(55) == []
    assert chat.during(5) == [UP]
    assert chat.during(3700) == []
    assert chat.state.tracked == {}


def test_short_faults_that_are_far_apart_send_nothing() -> None:
    chat = Chat()
    for _ in range(10):
        assert chat.during(55, shop=dead("plc")) + chat.during(70) == []


def test_a_warning_is_sent_only_for_a_device() -> None:
    assert Chat().during(600, shop=dead("plc", address="")) == []
    assert Chat().during(600, shop=dead("plc", cause=services.DOWN, address="")) == [DOWN]
    assert Chat().during(600, shop=dead("plc", cause=services.FAILED_OVER)) == [DOWN]


def test_a_device_is_sent_although_another_one_takes_its_calls() -> None:
    findings, report = dead("plc", cause=services.DEVICE_FAILS)
    chat = Chat()
    one = findings, SiteReport(weakened=report.down, leader="s1")
    assert chat.during(100, shop=one) == ["Problem: in shop, a device of plc fails"]
    assert chat.during(600, shop=dead("plc")) == [DOWN]
    assert chat.during(100, shop=one) == [UP]
    assert chat.during(100) == ["Ended: in shop, a device of plc fails"]


def test_two_hundred_devices_that_fail_together_are_one_message() -> None:
    chat = Chat()
    names = [f"plc{number}" for number in range(200)]
    assert chat.during(10, shop=dead(*names[:100])) == []
    assert chat.during(600, shop=dead(*names)) == ["200 new problems"]
    assert chat.during(600) == ["200 problems ended"]


def test_fast_flapping_is_one_problem() -> None:
    chat = Chat()
    titles = []
    for _ in range(50):
        titles += chat.during(40, shop=dead("plc")) + chat.during(20)
    assert titles + chat.during(65) == [DOWN, UP]


def test_slow_flapping_stays_open_after_three_messages() -> None:
    chat = Chat()
    titles = []
    for _ in range(50):
        titles += chat.during(120, shop=dead("plc")) + chat.during(180)
    assert titles == [DOWN, UP, DOWN]
    assert chat.during(4000) == [UP]
    assert chat.during(65, shop=dead("plc")) + chat.during(65) == [DOWN, UP]


def test_problems_that_are_noticed_within_twenty_seconds_share_a_message() -> None:
    chat = Chat()
    names = ["a", "b", "c", "d"]
    for count in range(1, 5):
        chat.during(5, shop=dead(*names[:count]))
    assert chat.during(100, shop=dead(*names)) == ["4 new problems"]
    for count in range(1, 5):
        chat.during(5, shop=dead(*names[count:]))
    assert chat.during(100) == ["4 problems ended"]


def test_a_stream_of_new_problems_delays_another_site_by_at_most_twenty_seconds() -> None:
    chat = Chat()
    for count in range(1, 18):
        chat.during(5, other=silent(), shop=dead(*map(str, range(count))))
    assert "other" in {key.site for key in chat.state.open}


def test_a_better_diagnosis_of_a_dead_site_is_no_new_problem() -> None:
    chat = Chat()
    unreachable = silent(routes.REMOTE_GATEWAY_UNREACHABLE, "gateway/shop")
    assert chat.during(100, shop=unreachable) == ["Problem: shop does not report"]
    assert chat.during(100, shop=silent(health.SITE_UNREPORTED)) == []
    assert chat.during(100, shop=silent()) == []
    assert chat.during(100) == ["Ended: shop does not report"]


def test_a_problem_does_not_end_while_it_cannot_be_seen() -> None:
    cut = [health.UNCHECKED.found("the report is cut")], SiteReport(leader="s1")
    leaderless: tuple[list[Finding], SiteReport] = [], SiteReport(leader="")
    for hidden in (silent(routes.OFFLINE), cut, leaderless):
        chat = Chat()
        assert chat.during(100, shop=dead("plc")) == [DOWN]
        assert chat.during(600, shop=hidden) == []
        assert chat.during(100) == [UP]


def test_a_dead_machine_is_one_problem_and_hides_those_of_its_devices() -> None:
    chat = Chat()
    assert chat.during(100, shop=dead("plc")) == [DOWN]
    findings, report = dead("plc", "oven", "scale")
    findings.append(health.MACHINE_SILENT.found(datacenter="shop", node="box"))
    assert chat.during(600, shop=(findings, report)) == [
        "Problem: in shop, the machine box does not respond"
    ]
    assert chat.during(100) == ["2 problems ended"]


def test_the_hubs_gateway_is_one_problem_for_a_hundred_sites() -> None:
    shops = {f"shop{n}": silent(routes.GATEWAY_REFUSED, "gateway/hub") for n in range(100)}
    chat = Chat()
    assert chat.during(600, **shops) == ["Problem: in hub, the gateway refuses connections"]
    assert chat.during(100, **dict.fromkeys(shops, FINE)) == [
        "Ended: in hub, the gateway refuses connections"
    ]


def test_a_problem_that_becomes_a_warning_ends_and_says_so() -> None:
    chat = Chat()
    assert chat.during(100, shop=dead("plc", cause=services.DOWN, address="")) == [DOWN]
    assert chat.during(100, shop=dead("plc", cause=services.FAILED_OVER, address="")) == [
        f"{UP} (it lasts, but is no longer critical)"
    ]


def test_a_cut_report_ends_only_the_problems_that_it_cannot_have_omitted() -> None:
    chat = Chat()
    findings, report = dead("plc", "oven")
    findings.append(health.MACHINE_SILENT.found(datacenter="shop", node="till"))
    assert chat.during(100, shop=(findings, report)) == ["3 new problems"]
    cut = SiteReport(leader="s1", serving=("plc",), omitted=("findings", "services"))
    assert chat.during(100, shop=([], cut)) == [UP]
    assert chat.during(100, shop=([], replace(cut, omitted=("services",)))) == [
        "Ended: in shop, the machine till does not respond"
    ]
    assert chat.during(100) == ["Ended: in shop, oven is down"]


def test_snapshots_that_fail_or_are_overdue_are_sent() -> None:
    for failures, title in ((1, "snapshots fail"), (0, "snapshots are overdue")):
        report = SnapshotsReport(
            location="/backups", interval_seconds=60, retain=1, age_seconds=999, failures=failures
        )
        shop = [*missed_snapshots(report)], FINE[1]
        assert Chat().during(100, shop=shop) == [f"Problem: in shop, {title}"]


def test_no_title_has_the_code_of_a_cause() -> None:
    later = cause_named("of-a-later-release").found("The moon is down. Lift it.", node="box")
    for finding in (later, *(cause.found(node="box") for cause in CAUSES)):
        code = finding.cause.code
        label = label_of(ProblemKey("shop", code, "box"), finding)
        assert len(label.split()) > 3
        assert "-" not in code or code not in label or code in finding.cause.description
        assert len(label) <= LABEL_CHARS_MAX + 1
    assert label_of(ProblemKey("shop", "any"), later) == "in shop, on box: the moon is down"


def test_the_problems_of_a_removed_site_end() -> None:
    chat = Chat()
    assert chat.during(100, old=silent()) == ["Problem: old does not report"]
    assert chat.during(100) == ["Ended: old does not report"]


def test_a_pause_of_the_server_is_no_minute_of_a_problem() -> None:
    seen = observe({"hub": FINE, "shop": silent()}, "hub")
    assert advance(advance(AlertState(0.0), seen, 5.0), seen, 900.0).open == {}


def test_a_site_that_invents_names_takes_limited_memory() -> None:
    findings, report = dead(*(f"plc{n}" for n in range(30)))
    problems = observe({"hub": FINE, "shop": (findings, report)}, "hub").problems
    first = next(iter(problems))
    many = {first._replace(name=str(n)): findings[0] for n in range(5000)}
    seen = observe({"hub": FINE, "other": silent()}, "hub")
    state = advance(AlertState(0.0), seen._replace(problems={**many, **seen.problems}), 5.0)
    assert len(state.tracked) == decision.SITE_PROBLEMS_MAX + 1
    real = observe({"hub": FINE, "shop": dead("plc")}, "hub")
    assert real.problems.keys() <= advance(state, real, 10.0).tracked.keys()


def test_the_hub_is_blind_only_without_any_report_that_it_expects() -> None:
    cases: list[tuple[Sites, bool]] = [
        ({"hub": FINE}, False),
        ({"hub": FINE, "shop": silent(routes.OFFLINE)}, False),
        ({"hub": FINE, "shop": silent(), "other": FINE}, False),
        ({"hub": FINE, "shop": silent()}, True),
        ({"hub": ([], None), "shop": FINE}, True),
    ]
    assert [observe(sites, "hub").is_blind for sites, _ in cases] == [blind for _, blind in cases]
