"""Fair comparisons on a machine whose speed drifts: all systems stay up, and take short turns in a shuffled order."""

import io
import random
import subprocess
import tarfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[1]


class Ratio(NamedTuple):
    """The median and the range of the ratios within each round."""

    median: float
    lowest: float
    highest: float

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.lowest:.2f} to {self.highest:.2f})"


def ratio_of(values: Sequence[float], controls: Sequence[float]) -> Ratio:
    """Return the median and the range of the ratios of `values` to `controls`, which have one figure for each round."""
    ratios = [value / control for value, control in zip(values, controls, strict=True)]
    return Ratio(median(ratios), min(ratios), max(ratios))


def summarize(turns: Mapping[str, Sequence[NamedTuple]]) -> dict[str, dict[str, Any]]:
    """Return each system's median of each field, and the ratios of the first system's figures to its own."""
    first = next(iter(turns.values()))
    summary: dict[str, dict[str, Any]] = {name: {} for name in turns}
    for name, own in turns.items():
        for measure in own[0]._fields:
            values = [getattr(turn, measure) for turn in own]
            summary[name][measure] = median(values)
            if own is not first and all(values):
                summary[name][f"{measure}_ratio"] = ratio_of([getattr(turn, measure) for turn in first], values)
    return summary


def shuffled(names: Collection[str]) -> list[str]:
    return random.sample(sorted(names), len(names))


def checkout_of(build: str, directory: Path) -> Path:
    """Return the directory with a build's package. `build` is that directory, or a commit to extract."""
    if Path(build).is_dir():
        return Path(build).resolve()
    archive = subprocess.run(["git", "archive", build, "raftlog"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")
    return directory
