"""Real storage servers on the loopback interface, and their definitions for django-storages."""

import base64
import contextlib
import importlib.util
import os
import socket
import subprocess

from raftlog.testing.processes import ending_with_caller, free_ports
from tests import services
from tests.waiting import wait_until

USER = "shop"
PASSWORD = base64.b64encode(b"protects nothing at all!").decode()  # Azure requires Base64


class Server:
    def __init__(self, directory):
        self.directory = directory
        (self.port,) = free_ports(1)

    def command(self):
        raise NotImplementedError

    def definition(self, port):
        """Return an entry of STORAGES that reaches the server through this port."""
        raise NotImplementedError

    def __enter__(self):
        if importlib.util.find_spec("storages") is None:
            services.missing("django-storages is not installed (see `.ci/long storages`)")
        (self.directory / "data/backups").mkdir(parents=True)
        self.start()
        return self

    def __exit__(self, *exception):
        self.kill()

    def start(self):
        environment = {"PATH": os.environ["PATH"], "HOME": self.directory, "AZURITE_ACCOUNTS": f"{USER}:{PASSWORD}"}
        with (self.directory / "server.log").open("ab") as log:
            self.process = subprocess.Popen(
                ending_with_caller(*self.command()), cwd=self.directory, env=environment, stdout=log, stderr=log
            )
        wait_until(self._is_listening, "the storage server listens")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def _is_listening(self):
        assert self.process.poll() is None, (self.directory / "server.log").read_text()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
            return True
        return False

    def _rclone(self, protocol, *options):
        return [services.program("rclone"), "serve", protocol, "data", f"--addr=127.0.0.1:{self.port}", *options]


class S3(Server):
    def command(self):
        return self._rclone("s3", f"--auth-key={USER},{PASSWORD}")

    def definition(self, port):
        options = {
            "endpoint_url": f"http://127.0.0.1:{port}",
            "bucket_name": "backups",
            "access_key": USER,
            "secret_key": PASSWORD,
        }
        return {"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": options}


class SFTP(Server):
    def command(self):
        return self._rclone("sftp", f"--user={USER}", f"--pass={PASSWORD}")

    def definition(self, port):
        options = {
            "host": "127.0.0.1",
            "root_path": "/backups",
            "file_mode": 0o600,
            "dir_mode": 0o700,
            "known_host_file": str(self.directory / "known_hosts"),
            "params": {
                "port": port,
                "username": USER,
                "password": PASSWORD,
                "look_for_keys": False,
                "allow_agent": False,
            },
        }
        return {"BACKEND": "storages.backends.sftpstorage.SFTPStorage", "OPTIONS": options}


class Azure(Server):
    def __enter__(self):
        super().__enter__()
        from azure.storage.blob import BlobServiceClient

        with BlobServiceClient.from_connection_string(self._connection_string(self.port)) as client:
            client.create_container("backups")
        return self

    def command(self):
        address = ["--blobHost", "127.0.0.1", "--blobPort", str(self.port)]
        return [services.program("azurite-blob"), *address, "--silent", "--skipApiVersionCheck", "--disableTelemetry"]

    def definition(self, port):
        options = {"connection_string": self._connection_string(port), "azure_container": "backups", "location": "site"}
        return {"BACKEND": "storages.backends.azure_storage.AzureStorage", "OPTIONS": options}

    def _connection_string(self, port):
        return f"AccountName={USER};AccountKey={PASSWORD};BlobEndpoint=http://127.0.0.1:{port}/{USER}"
