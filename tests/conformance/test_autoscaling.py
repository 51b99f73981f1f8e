"""The instance refresh of docs/how-to/autoscaling.md."""

import pytest
from cluster import documented
from hosts import eventually

PAGE = "docs/how-to/autoscaling.md"
CHECK = "chronik-agent health --for caught-up"


@pytest.mark.nightly
@pytest.mark.parametrize(("kind", "secure"), [("etcd", False), ("etcd", True), ("zookeeper", False)])
def test_instance_refresh(new_cluster, kind, secure):
    cluster = new_cluster(kind, secure=secure)
    cluster.agent_flags = "--voters 3"
    originals = cluster.bootstrap()
    writer = cluster.start_writer()
    for old in originals:
        new = cluster.add_host().start("agent")
        eventually(lambda new=new: "neither a voter nor a learner" in new.run(CHECK).text)
        new.start().check(documented(PAGE, "launch lifecycle hook"))
        assert not new.votes()
        if old is originals[0]:
            originals[1].stop("server")
            eventually(lambda new=new: f"voter {originals[1].name} is not up" in new.run(CHECK).text)
            originals[1].start()
            new.check(documented(PAGE, "launch lifecycle hook"))
        old.check(documented(PAGE, "termination lifecycle hook"))
        old.destroy()
    cluster.wait_for_voters()
    writer.verify()
