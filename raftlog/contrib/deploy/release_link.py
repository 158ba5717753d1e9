"""Names a release's files by the link, such as `current`, that a deployment switches to the next release.

The kernel resolves the working directory, and settings resolve BASE_DIR, so nearly every path that this process knows
names one release for good.
"""

import os
from pathlib import Path
from typing import Final, NamedTuple

USUAL_NAME: Final = "current"


class ReleaseLink(NamedTuple):
    path: Path
    release: Path  # the real path of its target, which contains the working directory

    def inside(self, path: str | Path) -> Path | None:
        """Return an absolute `path` relative to the release, or None if it is elsewhere.

        Links inside the release are not followed, because a virtualenv's `python` is one.
        """
        if not os.path.isabs(path):
            return None
        path = Path(os.path.normpath(path))
        for ancestor in reversed((path, *path.parents)):
            if ancestor.resolve() == self.release:
                return path.relative_to(ancestor)
        return None


def find_link() -> ReleaseLink | None:
    """Return the last link in the shell's path to the working directory, or else a `current` that leads there.

    Only a shell sets PWD, and sudo removes it.
    """
    directory = Path.cwd()
    shells = Path(os.environ.get("PWD", ""))
    candidates = [shells, *shells.parents] if shells.is_absolute() and shells.resolve() == directory else []
    usual = [parent / USUAL_NAME for parent in directory.parents]
    found = [ReleaseLink(path, path.resolve()) for path in (*candidates, *usual) if os.path.islink(path)]
    leading_here = [link for link in found if directory.is_relative_to(link.release)]
    return max(leading_here, key=lambda link: len(link.release.parts), default=None)


def through_link(path: str | Path) -> str:
    """Return the path that names the same file in whichever release is current. Any other text is unchanged."""
    link = find_link()
    if link is None or (relative := link.inside(path)) is None:
        return str(path)
    return str(link.path / relative)


def lasting_path(path: Path) -> Path:
    """Return where to keep a file that all releases need: beside the link, if `path` is in a release.

    A link in the root directory, such as /home, is part of the system's layout instead.
    """
    link = find_link()
    if link is None or link.inside(path) is None:
        return path
    directory = link.path.parent
    if directory == directory.parent or not os.access(directory, os.W_OK):
        return path
    return directory / path.name
