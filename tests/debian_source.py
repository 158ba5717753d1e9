"""Fetches a database's own tests from Debian's source package. None of their text is kept in this repository."""

import re
import subprocess
import tarfile
from pathlib import Path

POSTGRESQL = "postgresql-15"
SQLITE = "sqlite3"


def fetch(directory, package, part):
    """Download the package, and return a directory with the files of its directory `part`.

    The system's package lists stay as they are.
    """
    for name in ("sources", "lists/partial", "files"):
        (directory / name).mkdir(parents=True)
    for path in [*Path("/etc/apt").glob("sources.list"), *Path("/etc/apt/sources.list.d").glob("debian.*")]:
        text = re.sub(r"^(Types: )?deb(?= |$)", r"\1deb-src", path.read_text(), flags=re.MULTILINE)
        (directory / "sources" / path.name).write_text(text)
    places = {"Etc::SourceList": "none", "Etc::SourceParts": "sources", "State::Lists": "lists", "Cache": ""}
    options = [f"-oDir::{name}={directory / place}" for name, place in places.items()]
    subprocess.run(["apt-get", "-qq", *options, "update"], check=True)
    listed = subprocess.check_output(["apt-cache", *options, "showsrc", package], text=True)
    for version in re.findall(r"^Version: (.*)", listed, re.MULTILINE):  # a mirror may lack some
        command = ["apt-get", "-qq", *options, "source", "--download-only", f"{package}={version}"]
        if subprocess.run(command, cwd=directory, check=False).returncode == 0:
            break
    else:
        raise SystemExit(f"apt-get source {package} failed. Pass a copy of its {part} instead (see --help)")
    with tarfile.open(next(directory.glob("*.orig.tar.*z*")), "r|*") as archive:
        for member in archive:
            if f"/{part}/" in member.name and member.isfile():
                (directory / "files" / Path(member.name).name).write_bytes(archive.extractfile(member).read())
    return directory / "files"
