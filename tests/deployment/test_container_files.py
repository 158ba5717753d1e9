"""What `raft deploy` writes and refuses for Kubernetes and Compose. tests/containers runs the files."""

import json
import sys
from types import SimpleNamespace

import pytest
import yaml
from django.core.management import CommandError
from django.db import connections

from raftlog import conf
from raftlog.contrib.deploy import containers, task_workers
from raftlog.contrib.deploy.environment import ServiceEnvironment
from raftlog.contrib.deploy.subcommands import deploy as subcommand
from raftlog.utils import program
from tests.management.running import raft
from tests.recipes import recipe

pytestmark = pytest.mark.parts


@pytest.fixture
def environment(monkeypatch):
    """Replaces the real one, which takes processes to find. test_environment.py covers that."""
    variables = {"SECRET_KEY": 'the "$ecret"', "RAFTLOG_NODE_ID": "laptop", "PYTHONPATH": "/home/me"}
    monkeypatch.setattr(subcommand, "service_environment", lambda names: ServiceEnvironment(variables, []))
    return variables


@pytest.fixture
def deploy(settings, monkeypatch, tmp_path, environment):
    settings.ALLOWED_HOSTS, settings.RAFTLOG = ["shop.example"], {"DATA_DIR": "/data/raft"}
    monkeypatch.setitem(connections["default"].settings_dict, "NAME", "/data/db.sqlite3")
    monkeypatch.setattr(program, "_find", lambda: ("manage.py", (sys.executable, str(tmp_path / "manage.py"))))
    monkeypatch.chdir(tmp_path)

    def deploy(*arguments):
        _, printed = raft("deploy", "--json", "--name=shop", "--image=shop:1", *arguments)
        paths = [tmp_path / path for path in json.loads(printed)["files"]]
        return {path.name: path.read_text() for path in paths}

    return deploy


@pytest.fixture
def refusal(deploy, tmp_path):
    def refusal(*arguments):
        with pytest.raises(CommandError) as caught:
            deploy(*arguments)
        assert not (tmp_path / "deploy").exists()
        return str(caught.value)

    return refusal


def test_every_selector_finds_the_voters_and_their_addresses_are_those_of_the_members(deploy):
    files = deploy("--kubernetes", "--name=no", "--replicas=5", "--volume-size=1Ti")  # YAML's word for False
    site, nodes, budget, policy, voters = yaml.safe_load_all(files["no.yaml"])
    pod = voters["spec"]["template"]
    selectors = [site["spec"]["selector"], nodes["spec"]["selector"], budget["spec"]["selector"]["matchLabels"]]
    selectors += [each["labelSelector"]["matchLabels"] for each in pod["spec"]["topologySpreadConstraints"]]
    selectors += [policy["spec"]["podSelector"]["matchLabels"]]
    for selector in selectors:
        assert {("app.kubernetes.io/name", "no")} <= selector.items() <= pod["metadata"]["labels"].items()
    assert (voters["spec"]["replicas"], voters["spec"]["serviceName"]) == (5, nodes["metadata"]["name"])
    assert voters["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"] == {"storage": "1Ti"}

    variables = {each["name"]: each.get("value") for each in pod["spec"]["containers"][0]["env"]}
    members = dict(pair.split("=") for pair in variables["RAFTLOG_MEMBERS"].split(","))
    address = variables["RAFTLOG_ADDRESS"].replace("$(RAFTLOG_NODE_ID)", "no-4")
    assert conf.load_settings({"NODE_ID": "no-4", "MEMBERS": members}).address == address == "wss://no-4.no-nodes:8000"


def test_compose_gives_each_host_a_volume_and_publishes_only_the_balancer(deploy):
    files = deploy("--compose", "--http-port=8001", "--certificate=/etc/$shop.pem", "--user=33")
    compose = yaml.safe_load(files["compose.yaml"])
    services = compose["services"]
    published = {name: each["ports"] for name, each in services.items() if "ports" in each}
    assert published == {"balancer": ["8001:80", "443:443"]}
    for number in range(3):
        host = services[f"shop-{number}"]
        assert (host["user"], host["volumes"]) == (
            "33:33",
            [f"data-{number}:/data:nocopy", f"tmp-{number}:/tmp:nocopy"],
        )
    assert compose["secrets"] == {"certificate": {"file": "/etc/$$shop.pem"}}
    assert "crt /run/secrets/certificate " in files["haproxy.cfg"]


@pytest.mark.parametrize("target", ["--kubernetes", "--compose"])
def test_secrets_are_only_in_a_private_file_which_leaves_out_this_machine(deploy, tmp_path, target):
    files = deploy(target)
    assert [name for name, text in files.items() if "$ecret" in text] == ["shop.env"]
    assert files["shop.env"].splitlines()[1:] == ['SECRET_KEY=the "$ecret"']
    assert (tmp_path / "deploy/shop.env").stat().st_mode & 0o077 == 0


def test_the_containers_migrate_as_the_guide_to_locks_does(deploy):
    expected = recipe("docs/howto/locks.md", "deploy").replace("python ", "").strip()
    assert containers._migrate_if_needed(3600).replace("python ", "") == expected


def test_a_web_pod_migrates_only_default(deploy):
    migrate, check = containers._learner_commands("replicated", 3600)
    assert migrate.count(" migrate ") == migrate.count("--database=default") == 2
    assert "migrate --check --database=replicated ||" in check


def test_no_container_needs_a_shared_default_to_start(monkeypatch, deploy):
    assert containers._voter_command("replicated", 3600) == containers._migrate_if_needed(3600)  # each has its own
    monkeypatch.setattr(connections["default"], "vendor", "postgresql")
    check, migrate = containers._voter_command("replicated", 3600).split(" || ")
    assert check.endswith(" migrate --check --database=replicated")
    assert migrate.endswith(" migrate --noinput")
    (learner,) = containers._learner_commands("replicated", 3600)
    assert learner.startswith(check)


def test_the_options_and_the_proxys_header_reach_the_pods(deploy, settings):
    settings.SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_SSL", "on")
    files = deploy("--kubernetes", "--check-path=/up", "--memory-limit=3Gi", "--migration-ttl=90")
    (container,) = list(yaml.safe_load_all(files["shop.yaml"]))[-1]["spec"]["template"]["spec"]["containers"]
    headers = [{"name": "Host", "value": "shop.example"}, {"name": "X-Forwarded-Ssl", "value": "on"}]
    assert container["startupProbe"]["httpGet"] == {"path": "/up", "port": "http", "httpHeaders": headers}
    assert container["resources"]["limits"] == {"memory": "3Gi"}
    assert "--ttl 90 " in container["args"][-1]
    assert yaml.safe_load(files["shop-job.yaml"])["spec"]["activeDeadlineSeconds"] == 3600


@pytest.mark.parametrize("target", ["--kubernetes", "--compose"])
def test_a_database_that_each_host_would_have_for_itself_needs_an_option(deploy, refusal, monkeypatch, target):
    options = {"ENGINE": "django.db.backends.sqlite3", "NAME": "/data/local.sqlite3"}
    monkeypatch.setitem(connections.settings, "local", connections.configure_settings({"default": options})["default"])
    try:
        assert "DATABASES['local'] is a SQLite database that is not replicated" in refusal(target)
        assert deploy(target, "--allow-local-databases")
    finally:
        del connections["local"]


def test_the_image_runs_this_program_without_this_machines_paths(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    expected = {
        ("manage.py", ("/venv/bin/python", f"{tmp_path}/src/manage.py")): ["python", "src/manage.py"],
        ("bugsink-manage", ("/venv/bin/bugsink-manage",)): ["bugsink-manage"],
        ("python -m pretalx", ("/venv/bin/python", "-m", "pretalx")): ["python", "-m", "pretalx"],
    }
    for found, command in expected.items():
        monkeypatch.setattr(program, "_find", lambda found=found: found)
        assert containers.manage_command() == command


@pytest.mark.parametrize("target", ["--kubernetes", "--compose"])
def test_only_sqlite_is_supported(refusal, monkeypatch, target):
    monkeypatch.setattr(connections["default"], "vendor", "postgresql")
    monkeypatch.setattr(connections["default"], "display_name", "PostgreSQL")
    assert "uses PostgreSQL, but the files for Kubernetes and Compose support only SQLite" in refusal(target)


def test_all_containers_share_one_volume_for_a_local_media_root(deploy, settings):
    settings.MEDIA_ROOT = "/data/media"
    files = deploy("--kubernetes", "--output=kubernetes")
    *_, claim, voters = yaml.safe_load_all(files["shop.yaml"])
    assert (claim["metadata"]["name"], claim["spec"]["accessModes"]) == ("shop-media", ["ReadWriteMany"])
    for workload in (voters, yaml.safe_load(files["shop-web.yaml"]), yaml.safe_load(files["shop-job.yaml"])):
        pod = workload["spec"]["template"]["spec"]
        assert {"name": "media", "persistentVolumeClaim": {"claimName": "shop-media"}} in pod["volumes"]
        assert {"name": "media", "mountPath": "/data/media"} in pod["containers"][0]["volumeMounts"]

    compose = yaml.safe_load(deploy("--compose")["compose.yaml"])
    mounts = [compose["services"][f"shop-{number}"]["volumes"][-1] for number in range(3)]
    assert [(mount["source"], mount["target"]) for mount in mounts] == [("media", "/data/media")] * 3
    assert "media" in compose["volumes"]
    assert "MEDIA_ROOT (/data/media) is neither" in raft("deploy", "--compose", "--image=a:1", "--output=other")[1]


def test_data_that_a_container_would_lose_is_refused(refusal, settings):
    assert "['NAME'] is /data/db.sqlite3, but" in refusal("--compose", "--volume-path=/dat")
    settings.MEDIA_ROOT = "/data/../media"
    assert "MEDIA_ROOT is /media, but" in refusal("--kubernetes")
    settings.MEDIA_ROOT = "/data/raft"
    assert "['DATA_DIR'] is inside MEDIA_ROOT" in refusal("--compose")
    settings.MEDIA_ROOT = ""
    settings.RAFTLOG = {"DATA_DIR": "/data"}
    assert "['DATA_DIR'] is /data, but" in refusal("--kubernetes")


def test_settings_that_the_containers_could_not_follow_are_refused(refusal, settings, environment, monkeypatch):
    environment["KEY"] = "two\nlines"
    assert "the line break in KEY" in refusal("--compose")
    monkeypatch.setattr(containers.apps, "is_installed", lambda name: False)
    assert "Add 'raftlog.contrib.locks' to INSTALLED_APPS" in refusal("--compose")
    settings.RAFTLOG = {"TLS_CA": __file__}
    assert "makes its own certificate" in refusal("--compose")


def test_options_that_would_not_work_are_refused(refusal):
    expected = {
        "--image=": "--image is empty",
        "--image=registry.example:5000/shop": "names no release",
        "--image=shop:latest": "names no release",
        "--name=my_shop": "Use a DNS label",
        f"--name={'a' * 53}": "at most 52",
        "--user=0": "other than root",
        "--memory-limit=511Mi": "at least 512Mi",
        "--migration-ttl=0": "10 to 999999 seconds",
        "--replicas=2": "Use 3 to 9",
        "--certificate=shop.pem": "only for systemd and Compose, but these files are for Kubernetes",
    }
    for option, message in expected.items():
        assert message in refusal("--kubernetes", option)
    assert "--image is only for Kubernetes and Compose" in refusal()


def test_the_web_pods_and_the_job_are_temporary_learners_and_only_the_web_pods_get_requests(deploy):
    files = deploy("--kubernetes")
    site, nodes, budget, policy, _ = (each["spec"] for each in yaml.safe_load_all(files["shop.yaml"]))
    for name, gets_requests in (("shop-web.yaml", True), ("shop-job.yaml", False)):
        pod = yaml.safe_load(files[name])["spec"]["template"]
        labels, (container,) = pod["metadata"]["labels"].items(), pod["spec"]["containers"]
        assert (site["selector"].items() <= labels) == gets_requests
        (to_node,) = [rule for rule in policy["ingress"] if {"port": 8000} in rule["ports"]]
        assert to_node["from"][0]["podSelector"]["matchLabels"].items() <= labels
        assert any(each["name"] == "RAFTLOG_WEB_SERVER" for each in container["env"]) == gets_requests
        assert not nodes["selector"].items() <= labels
        assert not budget["selector"]["matchLabels"].items() <= labels
        assert container["command"] + container["args"][:3] == ["python", "manage.py", "raft", "run", "--temporary"]
        assert all("emptyDir" in volume for volume in pod["spec"]["volumes"])


def test_no_temporary_directory_is_in_memory(deploy):
    compose = yaml.safe_load(deploy("--compose")["compose.yaml"])
    owned = [mount.partition(":")[0] for mount in compose["services"]["chown"]["volumes"]]
    for number in range(3):
        host = compose["services"][f"shop-{number}"]
        assert "tmpfs" not in host
        (volume,) = [mount.partition(":")[0] for mount in host["volumes"] if ":/tmp:" in mount]
        assert (compose["volumes"][volume], volume in owned) == ({}, True)

    files = deploy("--kubernetes", "--output=kubernetes")
    for name in ("shop.yaml", "shop-web.yaml", "shop-job.yaml"):
        *_, workload = yaml.safe_load_all(files[name])
        assert {"name": "tmp", "emptyDir": {}} in workload["spec"]["template"]["spec"]["volumes"]


@pytest.fixture
def task_backends(settings, monkeypatch):
    monkeypatch.setattr(task_workers, "apps", SimpleNamespace(is_installed=lambda name: name == "django_tasks_db"))
    settings.TASKS = {"default": {"BACKEND": task_workers.BACKEND}}
    return settings.TASKS


def test_there_is_no_task_worker_without_django_tasks_db(deploy):
    files = deploy("--kubernetes") | deploy("--compose", "--output=compose")
    assert [name for name, text in files.items() if "db_worker" in text] == []


def test_each_database_backend_gets_worker_pods_that_serve_no_requests(deploy, refusal, task_backends):
    task_backends["Slow_mail"] = task_backends["slow-mail"] = task_backends["default"]
    assert "would share the service worker-slow-mail" in refusal("--kubernetes")
    task_backends["slow-mail"] = {"BACKEND": "builtins.object"}
    files = deploy("--kubernetes")
    for name, alias in (("shop-worker", "default"), ("shop-worker-slow-mail", "Slow_mail")):
        workload = yaml.safe_load(files[f"{name}.yaml"])
        pod = workload["spec"]["template"]
        (container,) = pod["spec"]["containers"]
        assert (workload["metadata"]["name"], pod["spec"]["terminationGracePeriodSeconds"]) == (name, 645)
        assert workload["spec"]["selector"]["matchLabels"] == pod["metadata"]["labels"]
        assert "RAFTLOG_WEB_SERVER" not in [each["name"] for each in container["env"]]
        assert container["args"][:3] == ["raft", "run", "--temporary"]
        assert container["args"][-1].endswith(f"manage.py db_worker --backend={alias} '--queue-name=*' --no-reload\n")


def test_a_task_worker_beside_default_skips_the_checks_that_may_connect_to_it(settings, task_backends):
    settings.RAFTLOG = {"DATABASE": "replicated"}
    (worker,) = task_workers.task_workers()
    assert "--skip-checks" in worker.arguments


def test_compose_has_a_task_worker_with_volumes_of_its_own(deploy, task_backends):
    compose = yaml.safe_load(deploy("--compose")["compose.yaml"])
    worker = compose["services"]["shop-worker"]
    assert worker["entrypoint"] + worker["command"][:3] == ["python", "manage.py", "raft", "run", "--temporary"]
    assert "exec python manage.py db_worker " in worker["command"][-1]
    assert (worker["restart"], "RAFTLOG_NODE_ID" in worker["environment"]) == ("unless-stopped", False)
    owned = {mount.partition(":")[0] for mount in compose["services"]["chown"]["volumes"]}
    assert {mount.partition(":")[0] for mount in worker["volumes"]} == {"data-worker", "tmp-worker"}
    assert {"data-worker", "tmp-worker"} <= owned == set(compose["volumes"])
