"""Which parts are computed again, and which are shared between proxies."""

from __future__ import annotations

from proconsul.envoy.assembly import Assembly, PartWith, SharedParts
from proconsul.envoy.resources import CLUSTER, Resource
from proconsul.util.steps import Steps, run_to_completion


class Parts:
    def __init__(self) -> None:
        self.computed: list[str] = []

    def cluster(self, name: str) -> PartWith[str]:
        self.computed.append(name)
        yield Resource(CLUSTER, name, "1", b"")
        if name == "wrong":
            raise ValueError("it is wrong")
        return name.upper()

    def clusters(self, assembly: Assembly, names: list[str]) -> Steps[None]:
        for name in names:
            yield from assembly.add(name, self.cluster, name)


def test_proxies_share_a_part_only_if_its_arguments_are_equal() -> None:
    parts, shared = Parts(), SharedParts()
    proxies = [(Assembly(shared), name) for name in ("a", "a", "b")]
    for proxy, name in proxies:
        assert run_to_completion(proxy.share("part", "key", parts.cluster, name)) == name.upper()
        assert list(proxy.finish().of_type(CLUSTER)) == [name]
    assert parts.computed == ["a", "b"]


def test_a_proxy_completes_the_part_of_one_that_has_disconnected() -> None:
    parts, shared = Parts(), SharedParts()
    first, second = (Assembly(shared).share("part", "key", parts.cluster, "a") for _ in range(2))
    next(first)
    next(second)
    first.close()
    assert (run_to_completion(second), parts.computed) == ("A", ["a"])


def test_a_part_is_forgotten_with_its_last_use() -> None:
    proxy = Assembly(shared := SharedParts())
    run_to_completion(proxy.share("part", "key", Parts().cluster, "a"))
    proxy.finish()
    assert len(shared) == 1
    proxy.finish()
    assert len(shared) == 0


def test_a_group_computes_only_its_new_parts_and_reports_problems_to_every_proxy() -> None:
    parts, shared = Parts(), SharedParts()
    proxies = [Assembly(shared), Assembly(shared)]
    for names in (["wrong", "a"], ["wrong", "a", "b"]):
        for proxy in proxies:
            run_to_completion(proxy.share_group("group", "key", parts.clusters, names))
            resources = proxy.finish()
            assert list(resources.of_type(CLUSTER)) == names[1:]
            assert resources.problems == ("wrong is left out: it is wrong",)
    assert parts.computed == ["wrong", "a", "b"]
