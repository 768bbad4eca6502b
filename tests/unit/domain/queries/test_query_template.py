"""Templates of prepared queries: what is filled in, and who refuses what."""

import pytest

from proconsul.domain.queries.template import (
    CompiledTemplate,
    TemplateError,
    UnsupportedTemplate,
    compile_template,
)
from proconsul.domain.queries.types import (
    PreparedQuery,
    QueryDatacenterOptions,
    QueryFailoverTarget,
    QueryTemplateOptions,
    ServiceQuery,
    query_problem,
)


def template(service: ServiceQuery, *, name: str = "geo-", **options: object) -> CompiledTemplate:
    settings = QueryTemplateOptions(**{"type": "name_prefix_match", **options})  # type: ignore[arg-type]
    return compile_template(PreparedQuery(name=name, template=settings, service=service))


def rendered(compiled: CompiledTemplate, name: str, segment: str = "") -> PreparedQuery:
    return compiled.render(name, segment)


def test_every_text_of_the_service_is_filled_in() -> None:
    compiled = template(
        ServiceQuery(
            service="${match(1)}",
            failover=QueryDatacenterOptions(2, ["${match(2)}", "dc2"]),
            ignore_check_ids=["${name.suffix}"],
            near="${ agent.segment }",
            tags=["${match(9)}", "a$b$${c}", "${name.full}/${name.prefix}", '${"x y"}${3}'],
            node_meta={"${k}": "${match(\"0\")}"},
            service_meta={"a": "${match(-1)}"},
        ),
        regexp="^geo-(.*?)-([^-]+)$",
    )  # fmt: skip
    service = rendered(compiled, "geo-web-dc9", "seg").service
    assert service.service == "web"
    assert service.failover == QueryDatacenterOptions(2, ["dc9", "dc2"])
    assert service.ignore_check_ids == ["web-dc9"]
    assert service.near == "seg"
    assert service.tags == ["", "a$b${c}", "geo-web-dc9/geo-", "x y3"]
    assert service.node_meta == {"${k}": "geo-web-dc9"}
    assert service.service_meta == {"a": ""}
    assert rendered(compiled, "geo-x").service.service == ""


def test_failover_targets_are_filled_in() -> None:
    failover = QueryDatacenterOptions(targets=[QueryFailoverTarget("${name.suffix}")])
    query = rendered(template(ServiceQuery("web", failover)), "geo-dc9")
    assert [
        target.datacenter for target in query.service.failover.among(["dc2", "dc9"], lambda _: True)
    ] == ["dc9"]


@pytest.mark.parametrize(("others", "target"), [(["dc2"], "dc3"), (None, "")])
def test_targets_that_would_be_ignored_are_refused(others: list[str] | None, target: str) -> None:
    failover = QueryDatacenterOptions(0, others, [QueryFailoverTarget(target)])
    assert "Targets" in str(
        query_problem(PreparedQuery(name="q", service=ServiceQuery("web", failover)))
    )


def test_names_are_bounded() -> None:
    compiled = template(ServiceQuery(service="${match(1)}"), regexp="^(.*)$", name="")
    assert rendered(compiled, "x" * 1024).service.service == "x" * 1024
    with pytest.raises(UnsupportedTemplate, match="Name of 1025 characters"):
        rendered(compiled, "x" * 1025)


def test_empty_tags_are_removed_if_wanted() -> None:
    service = ServiceQuery(service="x", tags=["${match(1)}", "a"])
    assert rendered(template(service, remove_empty_tags=True), "geo-").service.tags == ["a"]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("${name.nope}", "unknown variable accessed: name.nope"),
        ("${nope(1)}", "unknown function called: nope"),
        ("${name.full", "Bad format"),
    ],
)
def test_templates_that_consul_refuses_are_refused(text: str, problem: str) -> None:
    with pytest.raises(TemplateError, match=problem):
        template(ServiceQuery(service=text))


@pytest.mark.parametrize(
    "text", ["${1 + 2}", "${match(1 + 1)}", '${true ? "a" : "b"}', '${"${1}"}']
)
def test_some_templates_are_accepted_only_by_consul(text: str) -> None:
    with pytest.raises(UnsupportedTemplate, match="not supported"):
        template(ServiceQuery(service=text))


def test_expressions_and_types() -> None:
    with pytest.raises(TemplateError, match="Bad Regexp: error parsing regexp: missing closing"):
        template(ServiceQuery(), regexp="(")
    with pytest.raises(UnsupportedTemplate, match="Bad Regexp"):
        template(ServiceQuery(), regexp=r"\pL{100}")
    with pytest.raises(TemplateError, match=r"Bad Template.Type 'other'"):
        template(ServiceQuery(), type="other")


def test_a_hostile_expression_takes_no_time() -> None:
    compiled = template(ServiceQuery(service="${match(1)}"), regexp="^geo-(a*)*(a*)*(a|aa)*$x")
    assert rendered(compiled, "geo-" + "a" * 200 + "!").service.service == ""


def test_an_expression_that_takes_long_for_a_name_ends_with_an_error() -> None:
    compiled = template(ServiceQuery(service="${match(1)}"), regexp="()" * 900 + "x", name="")
    with pytest.raises(UnsupportedTemplate, match="takes too long for a name of 1024 characters"):
        rendered(compiled, "a" * 1024)


def test_a_template_cannot_repeat_the_name_without_limit() -> None:
    template(ServiceQuery(tags=["${name.full}" * 512] * 2))
    with pytest.raises(UnsupportedTemplate, match=r"Tags\[2\].*1024 interpolations at most"):
        template(ServiceQuery(tags=["${name.full}" * 512] * 3))
