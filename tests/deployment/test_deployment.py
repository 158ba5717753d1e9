"""A whole site from the files of `raft deploy`, under load: three hosts and a balancer, each in a network namespace.

The commands come from the recipes in the documentation. The tests share one deployment for each engine, and run in this
order. With `--dist loadgroup`, the engines run side by side.
"""

import json
import re
import shlex
import shutil
import tempfile
import time
from pathlib import Path

import pytest

from raftlog.raft.transport.certificates import Certificates, make_certificates
from tests import services
from tests.architecture.source import ROOT
from tests.deployment.customers import Customer, status_of
from tests.deployment.hosts import USER, Host, Machine, PostgresqlHost
from tests.recipes import read_pages
from tests.torture.network import NamespaceNetwork, NetworkUnavailable
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("deployment"), pytest.mark.timeout(1200)]

OLD_KEY, NEW_KEY = "old-" + "0123456789" * 5, "new-" + "9876543210" * 5
UNITS = ("shop-node", "shop-web")
HOSTS = {"sqlite": Host, "postgresql": PostgresqlHost}


class Deployment:
    def __init__(self, directory, network, engine):
        self.engine = engine
        self.addresses = {node_id: f"10.79.1.{number}" for number, node_id in enumerate("abc", 1)}
        members = ",".join(f"{node_id}=wss://{address}:8000" for node_id, address in self.addresses.items())
        # The user cannot write bytecode beside the modules, and would compile them all for each command.
        (cache := directory / "bytecode").mkdir()
        shutil.chown(cache, USER)
        self.hosts = {
            node_id: HOSTS[engine](
                directory / node_id,
                network.command_prefix(node_id),
                {"RAFTLOG_NODE_ID": node_id, "RAFTLOG_MEMBERS": members, "PYTHONPYCACHEPREFIX": str(cache)},
            )
            for node_id in self.addresses
        }
        self.balancer = Machine(directory / "balancer", network.command_prefix("balancer"))
        self.namespace = self.balancer.namespace
        self.customers = [Customer(f"customer{number}", self.namespace) for number in range(3)]

    def build(self):
        files = Certificates(self.balancer.directory)
        make_certificates(files, "public", [b"any secret"], ["shop.example"])
        certificate = self.balancer.directory / "shop.pem"
        certificate.write_bytes(files.certificate.read_bytes() + files.key.read_bytes())
        for host in self.hosts.values():
            host.install("project")
            host.set_secret_keys(OLD_KEY)
            host.manage("raft", "certificates")
            host.deploy("--workers=2", f"--certificate={certificate}", "--env=PYTHONPYCACHEPREFIX")
            host.manage("collectstatic", "--noinput")
            host.boot(*UNITS)
        self.hosts["a"].manage("migrate")
        logging = self.balancer.directory / "logging.cfg"
        logging.write_text("global\n    log stdout format raw local0\n")
        self.balancer.spawn("haproxy", ["haproxy", "-db", "-f", logging, "-f", self.hosts["a"].files / "haproxy.cfg"])
        wait_until(lambda: self.status_of("127.0.0.1", 443, "/") == 200, "the balancer answers")
        for customer in self.customers:
            customer.start()
        self.wait_until_served_by("abc")

    def close(self):
        for customer in self.customers:
            customer.stopping.set()
        for machine in (self.balancer, *self.hosts.values()):
            machine.close()

    def status_of(self, address, port, path):
        return status_of(self.namespace, address, port, path)

    def wait_until_served_by(self, node_ids):
        """Wait until each customer has got several more pages, and these hosts have served some of them."""
        before = [len(customer.pages) for customer in self.customers]

        def is_served():
            new = [customer.pages[count:] for customer, count in zip(self.customers, before, strict=True)]
            return min(map(len, new)) >= 5 and set(node_ids) <= {page["host"] for pages in new for page in pages}

        wait_until(is_served, f"{node_ids} serve pages")

    def take_failures(self):
        assert [text for customer in self.customers for text in customer.wrong] == []
        return [customer.failures.pop(0) for customer in self.customers for _ in list(customer.failures)]

    def follow(self, recipe, host, install):
        """Carry out a recipe of docs/operations on one host. `install` stands for the line that is a comment."""
        pages = read_pages(ROOT / "docs" / "operations")
        (lines,) = re.findall(rf"<!-- on each host: {recipe} -->\n```console\n(.*?)```", pages, re.DOTALL)
        for line in lines.splitlines():
            match shlex.split(line.removeprefix("$ "), comments=True):
                case []:
                    install(host)
                case ["manage.py", *arguments]:
                    host.manage(*arguments)
                case ["sudo", "systemctl", *arguments]:
                    host.systemctl(*arguments)
                case _:
                    raise AssertionError(line)

    def leader(self, asked="a"):
        return json.loads(self.hosts[asked].manage("raft", "status", "--json"))["leader_id"]


@pytest.fixture(scope="module", params=[pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in HOSTS])
def deployment(request):
    for program in ("haproxy", "nginx", "setpriv"):
        services.program(program)
    try:
        network = NamespaceNetwork([*"abc", "balancer"])
    except NetworkUnavailable as error:
        services.missing(str(error))
    with tempfile.TemporaryDirectory() as directory:  # other users cannot enter pytest's directories
        Path(directory).chmod(0o755)
        made = Deployment(Path(directory), network, request.param)
        try:
            made.build()
            yield made
        finally:
            made.close()
            network.close()


@pytest.fixture
def site(deployment):
    """pytest shows the programs' output if the test fails."""
    yield deployment
    for path in sorted(deployment.balancer.directory.parent.glob("*/*.log")):
        lines = [line for line in path.read_text().splitlines() if not re.search(r"/\d+ 200 \d+ ", line)]
        print(f"--- {path.parent.name}/{path.name}", *lines[-60:], sep="\n")


def test_the_services_run_as_the_user_and_the_public_sees_only_the_site(site):
    host = site.hosts["b"]
    assert {Path(f"/proc/{host.processes[unit].pid}").owner() for unit in UNITS} == {USER}
    assert site.status_of("127.0.0.1", 80, "/") == 301
    assert site.status_of("127.0.0.1", 443, "/static/raftlog/live.js") == 200
    assert site.status_of("127.0.0.1", 443, "/media/orders/none.png") == 404
    assert site.status_of(site.addresses["b"], 8000, "/raft/readyz") == 200
    assert site.status_of(site.addresses["b"], 8000, "/raft/metrics") == 403
    for path in ("/raft/peer/", "/raft/client/", "/raft/page/", "/raft/metrics", "/raft/readyz"):
        assert site.status_of("127.0.0.1", 443, path) == site.status_of(site.addresses["b"], 8080, path) == 404
    assert site.status_of("127.0.0.1", 443, "/raft/tours") == 404
    asked = re.findall("Not Found: (/raft/.*)", "".join(each.log("shop-web") for each in site.hosts.values()))
    assert asked == ["/raft/tours"]
    assert site.take_failures() == []


def test_raft_check_finds_nothing_to_add_to_what_raft_deploy_said(site):
    report = json.loads(site.hosts["b"].manage("raft", "check-host", "--timeout=10", "--json"))
    servers = [(each["result"], each["detail"]) for each in report["checks"] if each["what"].startswith("PostgreSQL")]
    reached = [("ok", f"reached from {others}") for others in ("b, c", "a, c", "a, b")]
    assert (servers, report["missing_lines"]) == (reached if site.engine == "postgresql" else [], {})


def test_a_rolling_deploy_with_a_migration_fails_no_request(site):
    for host in site.hosts.values():
        site.follow("upgrade", host, lambda host: host.install("next_release"))
    site.wait_until_served_by("abc")
    assert all(page["is_next_release"] for customer in site.customers for page in customer.pages[-3:])
    assert site.take_failures() == []


def test_rotating_the_secret_and_the_certificates_fails_no_request_and_ends_no_session(site):
    def certificates():
        return {path.read_text() for host in site.hosts.values() for path in host.site.glob("*-tls/*.pem")}

    before = certificates()
    for keys in ((OLD_KEY, NEW_KEY), (NEW_KEY, OLD_KEY), (NEW_KEY,)):
        for host in site.hosts.values():
            site.follow("rotate", host, lambda host, keys=keys: host.set_secret_keys(*keys))
        site.wait_until_served_by("abc")
    assert before
    assert before.isdisjoint(certificates())
    assert site.take_failures() == []


def test_a_host_whose_web_server_is_down_gets_no_requests(site):
    host = site.hosts["c"]
    host.manage("raft", "drain")
    host.systemctl("stop", "shop-web")
    host.manage("raft", "drain", "--undo")
    assert site.status_of(site.addresses["c"], 8000, "/raft/readyz") == 200
    assert site.status_of(site.addresses["c"], 8080, "/") == 503
    site.wait_until_served_by("ab")
    assert re.findall(r"probe_c/c is (UP|DOWN)", site.balancer.log("haproxy"))[-1] == "DOWN"
    host.systemctl("start", "shop-web")
    site.wait_until_served_by("abc")
    assert site.take_failures() == []


def test_nginx_serves_new_pictures_from_the_shared_directory_while_its_node_is_stopped(site):
    host, customer, address = site.hosts["c"], site.customers[0], site.addresses["c"]
    host.manage("raft", "drain")
    host.systemctl("stop", *UNITS)
    site.wait_until_served_by("ab")
    pictures = list(customer.pictures)
    assert [site.status_of(address, 8080, url) for url in (pictures[0], pictures[-1])] == [200, 200]
    host.systemctl("start", "shop-node")
    host.systemctl("start", "shop-web")
    host.manage("raft", "drain", "--undo")
    site.wait_until_served_by("abc")
    assert site.take_failures() == []


def test_a_host_that_loses_power_fails_only_its_own_requests_and_the_transactions_open_on_it(site):
    node_id = site.leader()
    host = site.hosts[node_id]
    old_lines = {name: each.log("shop-web") for name, each in site.hosts.items()}
    host.set_link("down")
    cut_at = time.monotonic()
    host.lose_power()
    site.wait_until_served_by(site.hosts.keys() - {node_id})
    # On PostgreSQL, the leader's server was also running the open transactions of the other hosts (docs/limits.md).
    new_lines = {name: each.log("shop-web").removeprefix(old_lines[name]) for name, each in site.hosts.items()}
    lost_primary = {name for name, text in new_lines.items() if "has become the primary; nothing was changed" in text}
    for failure in site.take_failures():
        (line,) = [line for line in site.balancer.log("haproxy").splitlines() if f"{failure.path} " in line]
        assert failure.began_at < cut_at, (failure, line)
        assert any(f"/{name} " in line for name in {node_id, *lost_primary}), (failure, line)

    host.set_link("up")
    host.boot(*UNITS)
    site.wait_until_served_by("abc")
    assert site.take_failures() == []


def test_every_host_has_every_picture_and_the_same_rows(site):
    for customer in site.customers:
        customer.stopping.set()
        customer.join()
    site.hosts["a"].manage("raft", "check-replicas")
    pictures = {url: content for customer in site.customers for url, content in customer.pictures.items()}
    assert len(pictures) > 30
    for host in site.hosts.values():
        assert [url for url, content in pictures.items() if (host.site / url[1:]).read_bytes() != content] == []
