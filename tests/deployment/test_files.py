"""What `raft deploy` writes for various settings, and whether the programs that read those files accept them."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.urls import path

from raftlog import conf
from raftlog.contrib.deploy import sandbox, task_workers
from raftlog.contrib.deploy.files import render_files
from raftlog.contrib.deploy.plan import Choices, plan
from tests import services
from tests.architecture.source import ROOT
from tests.deployment.hosts import PATH, write_nginx_main

pytestmark = pytest.mark.parts

MEMBERS = {"a": "ws://127.0.0.1:18001", "b": "ws://127.0.0.1:18002", "c": "ws://[::1]:18003"}
urlpatterns = [path("private/<path:name>", lambda request, name: HttpResponse())]


@pytest.fixture
def render(settings, tmp_path):
    settings.ALLOWED_HOSTS, settings.ROOT_URLCONF = [".shop.example"], __name__
    settings.STATIC_URL, settings.STATIC_ROOT = "static/", tmp_path / "static files"
    settings.MEDIA_URL, settings.MEDIA_ROOT = "media/", tmp_path / "media"

    def render(members=MEMBERS, environment=None, shutdown_timeout=20, **choices):
        options = {"NODE_ID": "a", "MEMBERS": members, "DATA_DIR": tmp_path / "raft"}
        node = conf.load_settings(options | {"SHUTDOWN_TIMEOUT": shutdown_timeout})
        chosen = Choices(name="my-shop", user="daemon", output=tmp_path / "100% shop", workers=2, **choices)
        return render_files(plan(node, members, chosen), environment or {})

    return render


def check(*command, **options):
    """Run a checker, which must neither fail nor warn. Returns its output."""
    program = services.program(command[0])
    done = subprocess.run([program, *command[1:]], capture_output=True, text=True, check=False, **options)
    output = done.stdout + done.stderr
    assert (done.returncode, "warn" in output.lower()) == (0, False), output
    return output


def check_alerts(directory, test):
    """Run one of promtool's unit tests on the directory's alerts.yml."""
    tests = {"rule_files": ["alerts.yml"], "tests": [{"interval": "1m"} | test]}
    (directory / "test.yml").write_text(json.dumps(tests))
    check("promtool", "test", "rules", directory / "test.yml")


@pytest.fixture(params=["three hosts", "one host with TLS"])
def written(request, render, tmp_path, monkeypatch):
    monkeypatch.setattr(task_workers, "apps", SimpleNamespace(is_installed=lambda name: name == "django_tasks_db"))
    members = MEMBERS if request.param == "three hosts" else {"a": "wss://localhost:18001"}
    for name, text in render(members).items():
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.long("deployment")
def test_systemd_accepts_the_units(written):
    assert (written / "my-shop-worker.service").exists()
    output = check("systemd-analyze", "verify", *written.glob("*.service"))
    assert "my-shop" not in output  # it only prints what it ignores
    for unit in written.glob("*.service"):  # without the sandbox, the exposure is 9.0 of 10
        check("systemd-analyze", "security", "--offline=true", "--threshold=50", unit)


@pytest.mark.long("deployment")
def test_haproxy_accepts_its_configuration(written):
    check("haproxy", "-c", "-f", written / "haproxy.cfg")


@pytest.mark.long("deployment")
def test_nginx_accepts_its_configuration(written):
    if os.getuid():
        services.missing("nginx -t needs root, to change the owner of its directories")
    check("nginx", "-t", "-c", write_nginx_main(written, written / "my-shop-nginx.conf"))


@pytest.mark.long("deployment")
def test_the_alerts_use_existing_metrics_and_fire_for_an_old_backup_and_a_lost_host(render, tmp_path):
    rules = render()["my-shop-alerts.yml"]
    (tmp_path / "alerts.yml").write_text(rules)
    check("promtool", "check", "rules", "--lint-fatal", tmp_path / "alerts.yml")
    reference = (ROOT / "docs/reference/metrics.md").read_text()
    names = set(re.findall(r"raftlog_\w+", rules))
    assert [name for name in names if f"`{name}`" not in reference] == []

    values = {"has_leader": "1x200", "voters": "3x200", "voters_up": "3x100 2x100"}
    values["last_backup_timestamp_seconds"] = "3600x100 -200000x100"
    for name in ("failed_scheduled_calls", "overdue_scheduled_calls", "call_queue_wait_seconds"):
        values[name] = "0x100 3x100"
    fired = 'ALERTS{{alertname="{}",alertstate="firing",job="my-shop",severity="warning"}}'
    later = ("VoterDown", "BackupTooOld", "ScheduledCallsFailed", "ScheduledCallsOverdue", "LongCallQueue")
    cases = {"90m": [], "150m": [fired.format(f"Raftlog{name}") for name in later]}
    test = {
        "input_series": [
            {"series": f'raftlog_{name}{{job="my-shop"}}', "values": each} for name, each in values.items()
        ],
        "promql_expr_test": [
            {"expr": "ALERTS", "eval_time": at, "exp_samples": [{"labels": each, "value": 1} for each in alerts]}
            for at, alerts in cases.items()
        ],
    }
    check_alerts(tmp_path, test)


@pytest.mark.long("deployment")
def test_the_alerts_name_what_is_wrong(render, tmp_path):
    (tmp_path / "alerts.yml").write_text(render()["my-shop-alerts.yml"])
    failure = {"job": "my-shop", "instance": "b:8100", "primary": "a", "cause": "disk_full"}
    condition = {"job": "my-shop", "instance": "b:8100", "condition": "cannot_be_primary", "peer": "a"}
    tasks = {"job": "my-shop", "condition": "tasks_waiting"}
    expected = {
        "RaftlogCannotCommit": (
            failure | {"severity": "critical"},
            "b:8100 cannot commit on the primary, a (disk_full). Run `raft status`.",
        ),
        "RaftlogPrimaryAbandoned": (
            {"job": "my-shop", "peer": "a", "severity": "warning"},
            "The primary has moved away from a, because commits on its server fail. Run `raft status`.",
        ),
        "RaftlogTasksNeedAttention": (
            tasks | {"severity": "warning"},
            "Tasks have failed for good, or no worker takes them (tasks_waiting). Run `raft tasks`.",
        ),
    }

    def series(name, labels):
        selector = ",".join(f'{label}="{value}"' for label, value in labels.items())
        return {"series": f"{name}{{{selector}}}", "values": "1x10"}

    test = {
        "input_series": [
            series("raftlog_commit_failure", failure),
            series("raftlog_condition", condition),
            series("raftlog_condition", tasks),
        ],
        "alert_rule_test": [
            {
                "eval_time": "5m",
                "alertname": name,
                "exp_alerts": [{"exp_labels": labels, "exp_annotations": {"summary": summary}}],
            }
            for name, (labels, summary) in expected.items()
        ],
    }
    check_alerts(tmp_path, test)


@pytest.mark.long("deployment")
def test_the_alerts_notice_their_own_site_and_no_other(render, tmp_path):
    (tmp_path / "alerts.yml").write_text(render()["my-shop-alerts.yml"])
    series = {
        'raftlog_has_leader{job="my-shop"}': "1x100 stale",
        'raftlog_has_leader{job="staging"}': "0x200",
        'raftlog_schedule_due_timestamp_seconds{job="my-shop",command="shop.report"}': "3600x100 stale",
        'raftlog_schedule_due_timestamp_seconds{job="my-shop",command="shop.expire"}': "60+60x100 stale",
    }
    firing = {
        "50m": [],
        "90m": ['{alertname="RaftlogScheduleNotSucceeding"}'],
        "110m": ['{alertname="RaftlogNotScraped"}'],
    }
    query = 'count by (alertname) (ALERTS{alertstate="firing"})'
    test = {
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": query, "eval_time": at, "exp_samples": [{"labels": each, "value": 1} for each in alerts]}
            for at, alerts in firing.items()
        ],
    }
    check_alerts(tmp_path, test)


@pytest.mark.long("deployment")
def test_a_schedule_that_falls_due_between_a_scrape_and_the_evaluation_raises_no_alert(render, tmp_path):
    (tmp_path / "alerts.yml").write_text(render()["my-shop-alerts.yml"])
    series = 'raftlog_schedule_due_timestamp_seconds{job="my-shop",command="shop.each_minute"}'
    scrapes = " ".join(f"_ {60 * minute + 45}" for minute in range(30))  # at second 30 of each minute
    test = {
        "interval": "30s",
        "input_series": [{"series": series, "values": scrapes}],
        "alert_rule_test": [{"alertname": "RaftlogScheduleNotSucceeding", "eval_time": "25m", "exp_alerts": []}],
    }
    check_alerts(tmp_path, test)


def test_every_query_of_the_rules_and_of_the_dashboard_selects_a_site(render):
    rules = re.findall(r"expr: (.*)", render()["my-shop-alerts.yml"])
    panels = re.findall(r'"expr": (.*)', (ROOT / "docs/grafana/raftlog.json").read_text())
    for queries in (rules, panels):
        assert queries
        assert [query for query in queries if re.search(r"raftlog_\w++(?!{job=|=)", query)] == []


def test_the_balancer_probes_each_node_and_asks_the_web_server_for_an_allowed_host(render):
    text = render()["haproxy.cfg"]
    assert "http-check connect port 18003\n" in text
    assert "server c [::1]:18083 check" in text
    assert "hdr Host shop.example " in text


@pytest.mark.parametrize(
    ("url", "choice", "is_served"),
    [
        ("media/", None, True),
        ("media/", False, False),
        ("private/", None, False),
        ("private/", True, True),
        ("https://files.example/", True, False),
        ("", True, False),
    ],
)
def test_nginx_serves_uploads_unless_the_project_or_another_site_does(render, settings, url, choice, is_served):
    settings.MEDIA_URL = url
    assert (str(settings.MEDIA_ROOT) in render(serve_media=choice)["my-shop-nginx.conf"]) is is_served


def test_the_web_server_does_not_start_without_the_volume_of_its_uploads(render, settings):
    assert f'\nRequiresMountsFor="{settings.MEDIA_ROOT}"\n' in render()["my-shop-web.service"]
    settings.STORAGES = {**settings.STORAGES, "default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
    assert "RequiresMountsFor" not in render()["my-shop-web.service"]


def test_uploads_inside_the_static_files_are_refused(render, settings):
    settings.MEDIA_ROOT = settings.STATIC_ROOT / "uploads"
    with pytest.raises(ImproperlyConfigured, match=r"STATIC_ROOT .* contains .*uploads"):
        render()


def test_the_sandbox_leaves_the_site_its_directories(settings, monkeypatch):
    monkeypatch.setattr(Path, "cwd", lambda: Path("/srv/shop"))
    monkeypatch.setattr(sys, "executable", "/srv/shop/venv/bin/python")
    monkeypatch.setitem(settings.DATABASES["default"], "NAME", "/var/lib/shop/db.sqlite3")
    node = conf.load_settings({"DATA_DIR": "/var/lib/shop/raft"})
    settings.MEDIA_ROOT, settings.STATIC_ROOT = "/usr/local/shop/media", None
    assert sandbox.sandbox(node) == {"has_private_tmp": True, "writable_paths": ["/usr/local/shop/media"]}
    with_long_path = conf.load_settings({"DATA_DIR": "/srv/" + "long" * 30})  # its socket is in /tmp
    assert not sandbox.sandbox(with_long_path)["has_private_tmp"]
    with_long_path.socket_path.parent.rmdir()
    settings.CACHES = {"default": {"BACKEND": "a.FileBasedCache", "LOCATION": "/var/tmp/django_cache"}}
    assert not sandbox.sandbox(node)["has_private_tmp"]


def test_the_sandbox_leaves_the_site_all_its_releases(render, settings, monkeypatch, tmp_path):
    (release := tmp_path / "releases/1").mkdir(parents=True)
    (tmp_path / "current").symlink_to(release)
    monkeypatch.chdir(release)
    monkeypatch.setattr(sandbox, "READ_ONLY", (str(tmp_path),))
    unit = render()["my-shop-node.service"]
    assert (f'"-{tmp_path}/releases"' in unit, "releases/1" in unit) == (True, False)


def test_a_project_without_wsgi_gets_the_asgi_worker(render, settings):
    settings.WSGI_APPLICATION, settings.ASGI_APPLICATION = None, "shop.asgi.application"
    assert " shop.asgi:application --worker-class=asgi " in render()["my-shop-web.service"]


def test_backups_that_nginx_would_publish_are_refused(render, settings, tmp_path):
    settings.STORAGES = {**settings.STORAGES, "backups": {"BACKEND": "django.core.files.storage.FileSystemStorage"}}
    node = conf.load_settings({"DATA_DIR": tmp_path / "raft", "BACKUP_STORAGE": "backups"})
    with pytest.raises(ImproperlyConfigured, match=r"could publish the backups, because .* is inside MEDIA_ROOT"):
        plan(node, node.members, Choices(name="shop", user="daemon", output=tmp_path, workers=2))


def test_what_would_not_work_or_would_publish_the_database_is_refused(render, settings, tmp_path):
    with pytest.raises(ImproperlyConfigured, match=r"Port 18002 on 127\.0\.0\.1 is needed twice"):
        render(web_port=18002)
    settings.MEDIA_ROOT = tmp_path / "$media"
    with pytest.raises(ImproperlyConfigured, match=r"cannot hold the '\$'"):
        render()
    settings.MEDIA_ROOT = tmp_path
    with pytest.raises(ImproperlyConfigured, match="raft, which nginx would publish"):
        render()
    settings.ALLOWED_HOSTS = []
    with pytest.raises(ImproperlyConfigured, match="ALLOWED_HOSTS is empty"):
        render(serve_media=False)


def test_a_shell_reads_the_environment_file_back(render):
    value = "a \"b\" 'c' $d `e` \\f #g\nh"
    script = render(environment={"KEY": value})["my-shop.env"] + 'printf %s "$KEY"'
    assert subprocess.check_output(["sh", "-c", script], text=True) == value


@pytest.mark.processes
@pytest.mark.long("clusters")
def test_the_command_notices_a_variable_that_the_services_would_lack_and_keeps_edited_files(tmp_path):
    site = shutil.copytree(Path(__file__).with_name("project"), tmp_path / "shop")
    (site / "secret-keys").write_text("a key " * 10)
    with (site / "project" / "settings.py").open("a") as file:
        file.write("import os\nSECRET_KEY = os.environ.get('SHOP_KEY', 'the default')\n")

    def deploy(*arguments):
        command = [sys.executable, "manage.py", "raft", "deploy", "--user=nobody", "--json", *arguments]
        environment = {"PATH": PATH, "SHOP_KEY": "secret"}
        return subprocess.run(command, cwd=site, env=environment, capture_output=True, text=True, check=False)

    assert "other values for SECRET_KEY than this shell. Pass --env NAME" in deploy().stderr
    assert not (site / "deploy").exists()
    assert len(json.loads(deploy("--env=SHOP_KEY").stdout)["files"]) == 6
    environment_file = site / "deploy" / "shop.env"
    assert ('SHOP_KEY="secret"' in environment_file.read_text(), environment_file.stat().st_mode & 0o077) == (True, 0)
    environment_file.write_text("edited")
    assert "Overwrite shop.env in" in deploy("--env=SHOP_KEY").stderr
    assert environment_file.read_text() == "edited"


def test_systemd_waits_for_the_nodes_shutdown_timeout(render):
    assert "\nTimeoutStopSec=165\n" in render(shutdown_timeout=120)["my-shop-node.service"]
