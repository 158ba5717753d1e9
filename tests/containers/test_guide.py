"""The procedures of the guide, on the files that `raft deploy` has written."""

import json
import re
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.containers import images
from tests.containers.sites import SECRET_KEY, VOTERS, Compose, Kubernetes
from tests.deployment.customers import enter_namespace, fetch
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("containers"), pytest.mark.timeout(1200)]

HAS_LEADER = "/api/v1/query?query=raftlog_has_leader==1"
JOB = """
from raftlog.contrib.locks import lock
from shop.commands import open_session
from shop.models import Order
with lock("job"):
    print("session", open_session.propose(Order.objects.count()))
"""
SIGNAL_WEB_SERVER = """
import os, pathlib, signal, sys
for process in pathlib.Path("/proc").glob("[0-9]*"):
    if (process / "cmdline").read_text().split(chr(0))[1:3] == ["-m", "gunicorn"]:
        os.kill(int(process.name), signal.Signals[sys.argv[1]])
"""


class OnEachPlatform:
    def test_the_site_runs_without_root_on_a_read_only_image_and_gets_its_secret(self, site):
        code = "import os; print(os.stat('/proc/1').st_uid, bool(os.statvfs('/app').f_flag & os.ST_RDONLY))"
        assert site.execute("shop-1", "python", "-c", code) == "1000 True\n"
        assert site.execute("shop-1", "printenv", "SECRET_KEY") == f"{SECRET_KEY}\n"

    def test_a_rollout_with_a_migration_fails_no_request(self, site):
        with site.under_load() as load:
            assert not any(page["is_next_release"] for page in load.pages)
            site.set_image(images.NEXT)
            site.roll_out()
            assert all(page["is_next_release"] for page in load.wait_for_pages_from(VOTERS))
        assert load.failures == []
        assert sum("Applying shop.0002" in site.logs(host) for host in VOTERS) == 1

    def test_a_killed_leader_loses_no_write_and_returns(self, site):
        with site.under_load() as load:
            term = site.term()
            site.kill(site.members()["leader_id"])
            load.wait_for_pages_from(VOTERS)
        assert site.term() > term

    def test_a_lost_volume_is_replaced(self, site):
        with site.under_load():
            site.execute("shop-2", "touch", "/data/old-volume")
            site.kill("shop-2")
            site.follow("new-volume")
            site.wait_until_listening("shop-2")
            assert "old-volume" not in site.execute("shop-2", "ls", "/data")
            site.follow("replace")
        assert site.voters() == VOTERS

    def test_a_restore_returns_to_the_backup(self, site):
        with site.under_load() as load:
            before_backup = site.acknowledged | set(load.acknowledged)
            site.follow("backup")
            after_backup = set(site.customers("shop-0"))
        assert load.failures == []
        assert site.acknowledged - after_backup

        site.restore()
        site.acknowledged = set(site.customers("shop-2"))
        assert before_backup <= site.acknowledged <= after_backup
        with site.under_load():
            assert site.voters() == VOTERS


class TestCompose(OnEachPlatform):
    site_class = Compose

    def test_the_site_starts_from_a_backup_with_new_volumes(self, site):
        with site.under_load():
            pass
        site.follow("backup")
        site.run("docker compose down; docker volume rm shop_data-0 shop_data-1 shop_data-2")
        site.restore()
        site.check_data()


class TestKubernetes(OnEachPlatform):
    site_class = Kubernetes

    def test_scaling_to_five_voters_and_back_fails_no_request(self, site):
        added = ["shop-3", "shop-4"]
        with site.under_load() as load:
            site.edit("replicas: 3", "replicas: 5")
            site.apply()
            site.wait_until_listening(*added)
            site.follow("grow")
            load.wait_for_pages_from(added)
            assert site.voters() == VOTERS + added
            assert "Running migrations" not in site.logs("shop-3")  # this release has been migrated
            site.edit("replicas: 5", "replicas: 3")
            site.follow("shrink")
        assert (load.failures, site.voters()) == ([], VOTERS)

    def test_a_broken_release_stops_at_one_pod_and_no_other_can_be_evicted(self, site):
        def try_eviction():
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "shop-0"}}
            url = "/api/v1/namespaces/production/pods/shop-0/eviction?dryRun=All"
            return site.sandbox.attempt(f"kubectl create --raw '{url}' -f -", stdin=json.dumps(eviction))

        working = site.image
        with site.under_load() as load:
            assert try_eviction().returncode == 0
            site.set_image(images.BROKEN)
            site.apply()
            site.wait_for_log("shop-2", "a broken migration")
            assert "disruption budget" in try_eviction().stderr
            site.set_image(working)
            site.apply()
            site.run("kubectl rollout status statefulset/shop")
        assert load.failures == []

    def test_scaling_temporary_learners_to_four_and_back_fails_no_request(self, site):
        with site.under_load() as load:
            site.follow("learners")
            pods = site.web_pods()
            assert len(pods) == len(site.learners()) == 4
            load.wait_for_pages_from(pods)
            site.remove_web_pods()
        assert (load.failures, site.voters()) == ([], VOTERS)

    def test_a_killed_temporary_learner_is_removed_and_loses_no_write(self, site):
        with site.under_load() as load:
            site.run(site.commands_of("learners").replace("--replicas=4", "--replicas=1"))
            (pod,), (learner,) = site.web_pods(), site.learners()
            load.wait_for_pages_from([pod])
            site.kill(pod)
            wait_until(lambda: learner not in site.learners(), "the removal of the killed learner")
            assert any(f"{learner}: it has not responded" in site.logs(host) for host in VOTERS)
            site.remove_web_pods()

    def test_a_job_on_a_temporary_learner_reads_takes_a_lock_and_calls_a_command(self, site):
        with site.under_load():
            pass
        script = textwrap.indent(f"shell --verbosity=0 --command '{JOB}'", " " * 14).lstrip()
        site.edit("showmigrations", script, "deploy/shop-job.yaml")
        (key,) = re.findall(r"^session (\w+)$", site.run(site.commands_of("job")), re.MULTILINE)
        code = f"from shop.commands import SessionStore; print(SessionStore({key!r})['orders'])"
        assert int(site.manage("shop-1", "shell", "--verbosity=0", "--command", code)) == len(site.customers("shop-1"))
        assert site.learners() == []

    def test_a_release_that_answers_500_stops_at_one_pod_and_is_rolled_back(self, site):
        working = site.image
        with site.under_load() as load:
            site.set_image(images.FAILING)
            site.apply()
            site.sandbox.wait_for("(( $(kubectl logs shop-2 | grep -c 'KeyError.*SHOP_REGION') > 4 ))")
            assert [site.is_ready(pod) for pod in VOTERS] == [True, True, False]
            site.run("kubectl rollout undo statefulset/shop; kubectl rollout status statefulset/shop")
            site.set_image(working)
        assert load.failures == []

    def test_a_pod_whose_web_server_hangs_is_not_ready(self, site):
        site.execute("shop-1", "python", "-c", SIGNAL_WEB_SERVER, "SIGSTOP")
        site.run("kubectl wait pod/shop-1 --for=condition=Ready=false --timeout=1m")
        site.execute("shop-1", "python", "-c", SIGNAL_WEB_SERVER, "SIGCONT")
        site.run("kubectl wait pod/shop-1 --for=condition=Ready --timeout=1m")

    def test_the_lock_of_a_crashed_migration_can_be_released(self, site):
        crash = "import os; from raftlog.contrib.locks import lock; lock('deploy', ttl=3600).__enter__(); os._exit(0)"
        site.manage("shop-2", "shell", "--command", crash)
        site.follow("unlock")
        site.manage("shop-1", "raft", "lock", "deploy", "--timeout=0", "--", "true")

    def test_a_pod_that_starts_on_a_full_volume_can_be_entered(self, site):
        volume = site.get(f"pv/{site.get('pvc/data-shop-2')['spec']['volumeName']}")["spec"]["local"]["path"]
        site.run("kubectl scale statefulset/shop --replicas=2; kubectl wait --for=delete pod/shop-2 --timeout=3m")
        site.run(f"cp -a {volume} copy; mount -t tmpfs -o size=800m tmpfs {volume}; cp -aT copy {volume}; rm -r copy")
        site.run(f"cat /dev/zero >{volume}/filler || kubectl scale statefulset/shop --replicas=3")
        site.wait_for_log("shop-2", "free space or enlarge the volume")
        site.execute("shop-2", "rm", "/data/filler")
        site.run("kubectl rollout status statefulset/shop")
        assert site.get("pod/shop-2")["status"]["containerStatuses"][0]["restartCount"] == 0

    def test_prometheus_scrapes_every_voter(self, site):
        site.follow("authority")
        site.run("printenv RAFTLOG_METRICS_TOKEN >shop-token; cp deploy/shop-alerts.yml .")
        configuration = yaml.safe_load(recipe(images.GUIDE, "prometheus")) | {"global": {"scrape_interval": "5s"}}
        # This Prometheus runs outside a pod, and so finds the API through `kubectl proxy`.
        configuration["scrape_configs"][0]["kubernetes_sd_configs"][0]["api_server"] = "http://127.0.0.1:8001"
        (site.project / "prometheus.yml").write_text(yaml.safe_dump(configuration))
        pid = site.sandbox.start("prometheus", "prometheus --config.file=shop/prometheus.yml --storage.tsdb.path=tsdb")

        def scraped():
            site.run(f"kill -0 {pid} || {{ cat ../prometheus.log; false; }}")
            try:
                response, body = inside.submit(fetch, "127.0.0.1", 9090, "GET", HAS_LEADER).result()
            except ConnectionError:
                return []
            results = json.loads(body)["data"]["result"] if response.status == 200 else []
            return sorted(each["metric"]["instance"] for each in results)

        with ThreadPoolExecutor(1, initializer=enter_namespace, initargs=[site.sandbox.network_namespace]) as inside:
            wait_until(lambda: scraped() == VOTERS, "the metrics of every voter")
        site.run(f"kill {pid}")

    def test_the_site_returns_from_s3_after_all_volumes_are_deleted(self, site):
        site.manage("shop-0", "raft", "backup", "--storage=backups")
        with site.under_load():  # only the archive gets these orders
            pass
        site.wait_until_archived()
        cluster_id = json.loads(site.manage("shop-0", "raft", "status", "--json"))["cluster_id"]
        site.lose_all_volumes()
        site.restore("storage", cluster_id)  # the storage also has the clusters from before the earlier restores
        with site.under_load():
            assert site.voters() == VOTERS

    def test_the_site_starts_without_data(self, site):
        site.lose_all_volumes()
        site.acknowledged.clear()
        site.follow("start")
        with site.under_load():
            assert "first" not in site.customers("shop-0")
