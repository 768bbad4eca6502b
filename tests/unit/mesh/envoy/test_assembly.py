"""Which parts are computed again, and which are shared between proxies."""

from proconsul.mesh.envoy.assembly import Assembly, SharedParts
from proconsul.mesh.envoy.resources import CLUSTER, XdsResource


class Parts:
    def __init__(self) -> None:
        self.computed: list[str] = []

    def cluster(self, name: str) -> list[XdsResource]:
        self.computed.append(name)
        if name == "wrong":
            raise ValueError("it is wrong")
        return [XdsResource(CLUSTER, name, "1", b"")]

    def clusters(self, assembly: Assembly, names: list[str]) -> None:
        for name in names:
            assembly.add(name, self.cluster, name)


def test_proxies_share_a_part_only_if_its_arguments_are_equal() -> None:
    parts = Parts()
    shared = SharedParts()
    proxies = [(Assembly(shared), name) for name in ("a", "a", "b")]
    for proxy, name in proxies:
        assert proxy.share("part", "key", parts.cluster, name) == [
            XdsResource(CLUSTER, name, "1", b"")
        ]
    assert parts.computed == ["a", "b"]


def test_a_part_is_forgotten_with_its_last_use() -> None:
    proxy = Assembly(shared := SharedParts())
    proxy.share("part", "key", Parts().cluster, "a")
    proxy.finish()
    assert len(shared) == 1
    proxy.finish()
    assert len(shared) == 0


def test_a_group_computes_only_its_new_parts_and_reports_problems_to_every_proxy() -> None:
    parts = Parts()
    shared = SharedParts()
    proxies = [Assembly(shared), Assembly(shared)]
    for names in (["wrong", "a"], ["wrong", "a", "b"]):
        for proxy in proxies:
            proxy.share_group("group", "key", parts.clusters, names)
            resources = proxy.finish()
            assert list(resources.of_type(CLUSTER)) == names[1:]
            assert resources.problems == ("wrong is left out: it is wrong",)
    assert parts.computed == ["wrong", "a", "b"]
