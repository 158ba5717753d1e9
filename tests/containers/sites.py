"""The deployed shop, on Kubernetes or in Compose. Tests operate it with the commands of the guide."""

import contextlib
import json
import shlex
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.containers import downloads, images
from tests.containers.load import Load
from tests.containers.sandbox import Sandbox
from tests.deployment.customers import status_of
from tests.recipes import recipe
from tests.waiting import wait_until

VOTERS = ["shop-0", "shop-1", "shop-2"]
SECRET_KEY = """a $key with "double" and 'single' quotes, a \\ and a #"""
PRINT_CUSTOMERS = """
from shop.models import Order
for order in Order.objects.order_by("pk"):
    with order.picture.open("r") as picture:
        assert picture.read() == order.customer
    print(order.customer)
"""
ADD_FIRST_CUSTOMER = """
from django.core.files.base import ContentFile
from shop.models import Order
Order.objects.create(customer="first", picture=ContentFile(b"first", "first.png"))
"""


def _commands(name: str) -> str:
    return "\n".join(line.removeprefix("$ ") for line in recipe(images.GUIDE, name).splitlines())


class Site(ABC):
    platform: str  # the prefix of its recipes
    manifest: str
    # Shell commands, in which {} is a host.
    exec_command: str
    logs_command: str
    describe_command: str

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.project = images.write_project(sandbox.directory / "shop")
        self.image = images.FIRST
        self.acknowledged: set[str] = set()  # the customers whose orders must exist

    @abstractmethod
    def address(self) -> str:
        """Return where the site answers on port 80."""

    @abstractmethod
    def kill(self, host: str) -> None:
        """End all processes of a host with SIGKILL, and have it start again."""

    @abstractmethod
    def roll_out(self) -> None:
        """Bring all hosts to the image that the manifest names."""

    def start(self) -> None:
        self.follow("prepare")
        self.follow("start")

    def restore(self) -> None:
        self.follow("restore")
        self.add_voters()

    def add_voters(self) -> None:
        self.wait_until_listening(*VOTERS)
        self.follow("add")

    def run(self, script: str) -> str:
        return self.sandbox.run(script, cwd=self.project)

    def commands_of(self, name: str) -> str:
        return _commands(f"{self.platform}-{name}")

    def follow(self, name: str) -> None:
        print(self.run(self.commands_of(name)))

    def edit(self, old: str, new: str, manifest: str = "") -> None:
        path = self.project / (manifest or self.manifest)
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def set_image(self, image: str) -> None:
        self.edit(self.image, image)
        self.image = image

    def execute(self, host: str, *command: str) -> str:
        return self.run(f"{self.exec_command.format(host)} {shlex.join(command)}")

    def manage(self, host: str, *arguments: str) -> str:
        return self.execute(host, "python", "manage.py", *arguments)

    def members(self) -> dict:
        return json.loads(self.manage("shop-0", "raft", "members", "--json"))

    def term(self) -> int:
        status = json.loads(self.manage("shop-0", "raft", "status", "--json"))
        return max(member["current_term"] for member in status["members"])

    def voters(self) -> list[str]:
        return sorted(host for host, member in self.members()["members"].items() if member["voter"])

    def customers(self, host: str) -> list[str]:
        return self.manage(host, "shell", "--verbosity=0", "--command", PRINT_CUSTOMERS).split()

    def logs(self, host: str) -> str:
        return self.run(self.logs_command.format(host))

    def wait_for_log(self, host: str, text: str) -> None:
        self.sandbox.wait_for(f"cd {self.project}; {self.logs_command.format(host)} | grep -F {shlex.quote(text)}")

    def wait_until_listening(self, *hosts: str) -> None:
        for host in hosts:
            self.wait_for_log(host, "listening on")

    def describe(self) -> str:
        """Return what helps to understand a failure."""
        commands = [self.describe_command, *(f"{self.logs_command.format(host)} --tail 60" for host in VOTERS)]
        return "\n".join(self.sandbox.attempt(f"{command} 2>&1", cwd=self.project).stdout for command in commands)

    @contextlib.contextmanager
    def under_load(self) -> Iterator[Load]:
        """Run the block under load, which every voter serves before and after it. Then check the data."""
        address, namespace = self.address(), self.sandbox.network_namespace
        wait_until(lambda: status_of(namespace, address, 80, "/") == 200, "the site's first page")
        load = Load(address)
        with load.running(namespace):
            load.wait_for_pages_from(VOTERS)
            yield load
            load.wait_for_pages_from(VOTERS)
        self.acknowledged.update(load.acknowledged)
        self.check_data()

    def check_data(self) -> None:
        """Every host has every acknowledged order, no order is stored twice, and the hosts are identical."""
        for host in VOTERS:
            stored = Counter(self.customers(host))
            assert not (lost := self.acknowledged - stored.keys()), f"{host} lacks {lost}"
            assert max(stored.values()) == 1, f"{host} has duplicates: {stored.most_common(5)}"
        self.manage("shop-0", "raft", "check-replicas")


class Compose(Site):
    platform = "compose"
    manifest = "deploy/compose.yaml"
    exec_command = "docker compose exec {}"
    logs_command = "docker compose logs {}"
    describe_command = "docker compose ps --all; docker compose logs balancer | grep -v ' 200 ' | tail -n 40"

    def address(self) -> str:
        return "127.0.0.1"

    def kill(self, host: str) -> None:
        # After `docker kill`, the restart policy would not apply.
        self.run(f"kill -KILL $(docker inspect --format '{{{{.State.Pid}}}}' $(docker compose ps --quiet {host}))")

    def roll_out(self) -> None:
        for host in VOTERS:
            self.run(self.commands_of("release").replace("shop-0", host))


class Kubernetes(Site):
    platform = "kubernetes"
    manifest = "deploy/shop.yaml"
    exec_command = "kubectl exec {} --"
    logs_command = "kubectl logs {}"
    describe_command = "kubectl get pods,pvc -o wide; kubectl events | tail -n 40"

    def start(self) -> None:
        """Start from the database of a site that has not used raftlog."""
        script, plugins = Path(__file__).with_name("kubernetes.sh"), downloads.docker() / "lib/cni"
        releases = f"{images.FIRST} {images.NEXT} {images.BROKEN} {images.FAILING}"
        self.sandbox.run(f"bash {script} {plugins} {images.PAUSE} {releases}; mkdir -p s3/backups")
        self.sandbox.start("s3", f"rclone serve s3 s3 --addr={images.S3_ADDRESS} --auth-key=shop,unused")

        stock = "STOCK=1 VOLUME=$PWD/old python manage.py"
        self.run(f"mkdir old; {stock} migrate; {stock} shell --command {shlex.quote(ADD_FIRST_CUSTOMER)}")
        self.acknowledged.add("first")
        self.run(_commands("existing-database"))
        self.run("cp -rT old/media /var/lib/volumes/media; chown -R 1000:1000 /var/lib/volumes/media")
        self.follow("prepare")
        self.restore()

    def restore(self, source: str = "file", cluster_id: str = "") -> None:
        choice = f" --cluster-id {cluster_id}" if cluster_id else ""
        for step in ("sleep", f"from-{source}", "wake"):
            assert step == "sleep" or self.get("pods -l serves-site")["items"] == []
            print(self.run(self.commands_of(step).replace("--storage backups", f"--storage backups{choice}")))
        self.add_voters()
        assert len(self.get("controllerrevisions")["items"]) == 1  # `kubectl rollout undo` finds no sleeping pods

    def wait_until_archived(self) -> None:
        def is_archived() -> bool:
            members = json.loads(self.manage("shop-0", "raft", "status", "--json"))["members"]
            return any(
                each["parts"]["backups"]["schedule"]["archived_index"] >= each["commit_index"] for each in members
            )

        wait_until(is_archived, "the archive has every entry")

    def lose_all_volumes(self) -> None:
        """The shared volume for uploads stays, because no backup has it."""
        self.run("kubectl delete statefulset/shop --cascade=foreground")
        self.run("kubectl delete pvc -l app.kubernetes.io/component=voter")

    def is_ready(self, pod: str) -> bool:
        return self.get(f"pod/{pod}")["status"]["containerStatuses"][0]["ready"]

    def get(self, resource: str) -> dict:
        return json.loads(self.run(f"kubectl get {resource} --output json"))

    def set_image(self, image: str) -> None:
        for manifest in ("deploy/shop-web.yaml", "deploy/shop-job.yaml"):
            self.edit(self.image, image, manifest)
        super().set_image(image)

    def learners(self) -> list[str]:
        return list(self.members()["temporary_learners"])

    def web_pods(self) -> list[str]:
        return [pod["metadata"]["name"] for pod in self.get("pods -l app.kubernetes.io/component=web")["items"]]

    def remove_web_pods(self) -> None:
        self.run("kubectl scale deployment/shop-web --replicas=0")
        self.run("kubectl wait --for=delete pods -l app.kubernetes.io/component=web --timeout=5m")
        wait_until(lambda: not self.learners(), "all temporary learners have left")

    def apply(self) -> None:
        self.run(f"kubectl apply -f {self.manifest}")

    def address(self) -> str:
        return self.get("service/shop")["spec"]["clusterIP"]

    def kill(self, host: str) -> None:
        """The pod is deleted too, so that the host returns with another IP address."""
        (container,) = self.get(f"pod/{host}")["status"]["containerStatuses"]
        self.run(f"ctr -n k8s.io tasks kill --all -s KILL {container['containerID'].removeprefix('containerd://')}")
        self.run(f"kubectl delete pod {host} --now")

    def roll_out(self) -> None:
        self.follow("release")
