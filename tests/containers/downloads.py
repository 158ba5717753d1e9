"""The container engines and a base image, made from Debian's and conda-forge's packages, so that no registry is needed.

They stay in the user's cache directory. Delete it to get newer versions.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.recipes import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "raftlog" / "containers"

# Docker is only unpacked, because installing it would start a daemon outside the sandbox.
DOCKER = """
apt-get -qq update
apt-get -qq download docker.io containerd runc containernetworking-plugins tini
for package in *.deb; do dpkg --extract "$package" .; done
rm *.deb
"""
# Debian builds Prometheus without the discovery of pods.
KUBERNETES = """
micromamba create --yes --quiet --prefix "$PWD/conda" --override-channels --channel conda-forge \
    kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd docker-compose rclone=1.73 prometheus
"""
# The packages are not configured, which is what makes debootstrap slow. Arguments: the Python requirements.
BASE_IMAGE = """
mkdir -p archives/partial root/usr/{bin,sbin,lib,lib64}
ln -s usr/{bin,sbin,lib,lib64} root
touch status
apt-get -qq update
apt-get -qq install --download-only --no-install-recommends -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" \
    tzdata dash coreutils tar haproxy
for package in archives/*.deb; do dpkg --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C root; done
rm -rf root/usr/share/{doc,man,locale,perl} root/usr/lib/*/{gconv,perl}
mkdir -p -m 1777 root/tmp
echo root:x:0:0::/:/bin/sh >root/etc/passwd
micromamba create --yes --quiet --prefix "$PWD/root/opt/python" --relocate-prefix /opt/python --always-copy \
    --override-channels --channel conda-forge python=3.15
ln -s /opt/python/bin/python3 root/usr/bin/python
uv pip install -q --python-version 3.15 --target root/opt/python/lib/python3.15/site-packages "$@"
chroot root /usr/bin/python -m compileall -q -x /test/ /opt/python/lib/python3.15
tar -cf base.tar -C root .
rm -r root archives
"""


def docker() -> Path:
    return _cached("docker", DOCKER) / "usr"


def kubernetes_and_compose() -> Path:
    return _cached("kubernetes", KUBERNETES) / "conda"


def base_image() -> Path:
    """Return an archive of a root directory with HAProxy, Python and raftlog's dependencies, but without raftlog."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = [*project["dependencies"], *project["optional-dependencies"]["deploy"], "django-storages[s3]"]
    return _cached("image", BASE_IMAGE, *requirements) / "base.tar"


def _cached(name: str, script: str, *arguments: str) -> Path:
    """Return a directory in which the script has run to its end."""
    digest = hashlib.sha256(repr((script, arguments)).encode()).hexdigest()
    directory = CACHE / f"{name}-{digest[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"}
            command = ["bash", "-euo", "pipefail", "-c", script, name, *arguments]
            subprocess.run(command, cwd=directory, env=environment, umask=0o022, check=True)
            (directory / "complete").touch()
    return directory
