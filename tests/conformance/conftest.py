"""Fixtures: a private network for each test, logs on failure, and the table of results."""

import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from booted_host import install_root
from cluster import Cluster
from containers import unpack_chronik
from hosts import AGENT, REPO, private_network, shell
from installation import build
from packages import COREDNS, HOOK_VERSIONS, OLDEST_CURL, SYSTEM, VERSIONS

CLUSTERS = pytest.StashKey()


def available_version(kind, name, test):
    """Returns the named version of a server. Without micromamba, Debian's stands in for the current one."""
    versions = (VERSIONS | HOOK_VERSIONS)[kind]
    (version,) = (it for it in versions if it.name == name)
    if not version.unavailable:
        return version
    left_out = f"NOT TESTED: {kind} {name}: {version.unavailable}"
    if version.source == "conda-forge" and name == "current" and SYSTEM in versions:
        test.user_properties.append((f"ran Debian's {kind};", left_out))
        return SYSTEM
    is_optional = version.source == "conda-forge" or version.source.startswith("$") or not os.environ.get("CI")
    return (pytest.skip if is_optional else pytest.fail)(left_out)


@pytest.fixture
def new_cluster(request):
    """Returns a function that creates the test's cluster, without hosts. Call it once, before using the network."""
    clusters = request.node.stash[CLUSTERS] = []
    with ExitStack() as cleanup:

        def create(kind, version="current", *, secure=False):
            version = available_version(kind, version, request.node)
            version.install()
            cleanup.enter_context(private_network())
            directory = Path(tempfile.mkdtemp(prefix="conformance-"))
            cleanup.callback(directory.rmdir)
            shell(f"mount -t tmpfs -o mode=755 tmpfs {directory}")
            cleanup.callback(shell, f"umount --lazy {directory}")
            clusters.append(Cluster(directory, kind, version, secure))
            cleanup.callback(clusters[-1].close)
            return clusters[-1]

        yield create


@pytest.fixture
def disk():
    """A directory on a real disk, unlike those of the hosts."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        yield Path(directory)


def require(*programs):
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"NOT TESTED: {', '.join(missing)} not found; run under `tests/scripts/with-packages --nightly`")


def installed(version, program):
    """Returns the path of a program from conda-forge. This needs the network, so call it before `new_cluster`."""
    if version.unavailable:
        pytest.skip(f"NOT TESTED: {version.name} {program}: {version.unavailable}")
    version.install()
    return version.prefix / "bin" / program


@pytest.fixture(scope="session")
def coredns():
    return installed(COREDNS, "coredns")


@pytest.fixture(scope="session")
def oldest_curl():
    return installed(OLDEST_CURL, "curl")


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    """The agent's Debian package, for hosts that boot systemd."""
    require("mmdebstrap", "systemd-nspawn", "dpkg-scanpackages")
    install_root()
    return build(REPO, AGENT, tmp_path_factory.mktemp("package"))


def pytest_configure():
    """Replaces an image in CHRONIK_SERVER with a program, so that the tests and their workers see only a path."""
    server = os.environ.get("CHRONIK_SERVER")
    if not server or Path(server).is_file():
        return
    if server.startswith(("/", ".")):
        raise pytest.UsageError(f"CHRONIK_SERVER={server} is not a file; give a chronik-server binary or an image")
    try:
        os.environ["CHRONIK_SERVER"] = str(unpack_chronik(server))
    except AssertionError as error:
        raise pytest.UsageError(f"CHRONIK_SERVER={server} is neither a file nor a usable image: {error}") from error


def pytest_sessionfinish(session):
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    is_worker = hasattr(session.config, "workerinput")
    if not is_worker and session.exitstatus == 0 and "skipped" in reporter.stats and "passed" not in reporter.stats:
        reporter.write_line("\nFAILED: nothing was tested, because every selected test was skipped")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_runtest_setup(item):
    for marker in item.iter_markers("needs"):
        require(*marker.args)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    # These servers need a whole core to start, so their tests run one at a time.
    for item in items:
        if any(kind in item.nodeid for kind in ("mongodb", "rabbitmq", "zookeeper")):
            item.add_marker(pytest.mark.xdist_group("heavy"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.skipped and item.config.option.markexpr == "smoke":
        # Each of these tests is the only one of its kind that runs for every change.
        report.outcome = "failed"
        report.longrepr = f"a smoke test must not be skipped: {report.longrepr[2]}"
    if report.when == "call" and report.failed:
        kept = item.config.rootpath.parents[1] / "target/conformance" / item.name
        shutil.rmtree(kept, ignore_errors=True)
        kept.mkdir(parents=True)
        for cluster in item.stash.get(CLUSTERS, []):
            for log in sorted(cluster.dir.glob("host-*/*.log")):
                copy = shutil.copy(log, kept / f"{log.parent.name}-{log.name}")
                lines = log.read_text(errors="replace").splitlines()[-3:]
                report.sections.append((str(copy), "\n".join(line[:300] for line in lines)))
    return report


def pytest_terminal_summary(terminalreporter):
    for report in sorted(terminalreporter.stats.get("passed", []), key=lambda report: report.nodeid):
        if report.user_properties:
            results = ", ".join(f"{name} {value}" for name, value in report.user_properties)
            terminalreporter.write_line(f"{report.head_line}: {results}")
