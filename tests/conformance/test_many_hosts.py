"""Bootstrap with at least twice as many hosts as `--bootstrap-expect`."""

import pytest
from hosts import eventually


@pytest.mark.nightly
@pytest.mark.parametrize(
    "kind",
    ["etcd", "nats", "rabbitmq", "redis"],
)
def test_six_hosts_start_at_once(new_cluster, kind):
    cluster = new_cluster(kind)
    hosts = [cluster.add_host() for _ in range(6)]
    for host in hosts:
        host.start()

    def founders():
        answers = [host.api("/v1/bootstrap?look=true") for host in hosts]
        assert all(answer["cluster_id"] for answer in answers), answers
        assert len({answer["cluster_id"] for answer in answers}) == 1, answers
        # A spare host is told to wait, and that decision lists no founders.
        lists = [answer["founders"] for answer in answers if answer["decision"] != "wait"]
        assert len(lists) >= 3 and all(other == lists[0] for other in lists), answers
        return {founder["name"] for founder in lists[0]}

    names = eventually(founders)
    assert len(names) == 3
    for host in hosts:
        if host.name in names:
            eventually(host.votes)
