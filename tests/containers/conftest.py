"""Each platform has one deployment, which its tests share. A test leaves three healthy voters, and can run alone."""

import sys
from pathlib import Path

import pytest

from tests import services
from tests.containers import downloads, images
from tests.containers.sandbox import open_sandbox, why_unsupported
from tests.containers.sites import SECRET_KEY, Compose
from tests.recipes import ROOT


@pytest.fixture(scope="class")
def sandbox(tmp_path_factory):
    """A sandbox with Docker and the images."""
    if reason := why_unsupported():
        services.missing(reason)
    for name in ("ip", "iptables", "dnsmasq"):
        services.program(name)
    directory = tmp_path_factory.mktemp("sandbox")
    docker, conda = downloads.docker(), downloads.kubernetes_and_compose()
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{docker}/bin:{docker}/sbin:{conda}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": str(directory),
        "PYTHONPATH": str(ROOT),
        "COMPOSE_FILE": Compose.manifest,
        "SECRET_KEY": SECRET_KEY,
        "RAFTLOG_METRICS_TOKEN": "a-token-for-prometheus-alone",
        "RAFTLOG_ELECTION_TIMEOUT": "1.5",  # all hosts and the control plane share this machine's cores
    }
    with open_sandbox(directory, environment) as sandbox:
        sandbox.run(f"mkdir -p .docker/cli-plugins; ln -s {conda}/bin/docker-compose .docker/cli-plugins")
        sandbox.start("dockerd", "dockerd")
        sandbox.wait_for("docker version")
        images.build(sandbox)
        yield sandbox


@pytest.fixture(scope="class")
def deployed(request, sandbox):
    site = request.cls.site_class(sandbox)
    try:
        site.start()
    except AssertionError:
        print(site.describe())
        raise
    return site


@pytest.fixture
def site(request, deployed):
    failed_before = request.session.testsfailed
    yield deployed
    if request.session.testsfailed > failed_before:
        print(deployed.describe())
