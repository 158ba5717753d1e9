"""Lists a directory of a Django storage in the same form for every backend. Raises the backend's own exceptions."""

import posixpath

from django.core.files.storage import Storage


def children(storage: Storage, directory: str) -> tuple[list[str], list[str]]:
    """Return the sorted names of the directories and of the files directly in `directory`.

    AzureStorage lists no directories. It returns every file at any depth by its full name, including the `location`.
    """
    listed_directories, listed_files = storage.listdir(directory)
    location = str(getattr(storage, "location", None) or "")
    prefixes = [posixpath.normpath(each).strip("/") + "/" for each in (f"{location}/{directory}", directory)]
    directories = {posixpath.basename(name.rstrip("/")) for name in listed_directories}
    files = set()
    for listed in listed_files:
        full_name = listed.lstrip("/")
        prefix = next((each for each in prefixes if full_name.startswith(each)), "")
        name, separator, _ = full_name.removeprefix(prefix).partition("/")
        if separator:
            directories.add(name)
        else:
            files.add(name)
    return sorted(directories - {"", ".", ".."}), sorted(files - directories - {""})
