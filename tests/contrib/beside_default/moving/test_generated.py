"""Generated models move there and back, and then answer as the stock backend does, unless the move is refused."""

import pytest

from tests.contrib.beside_default.moving.generated import Generated
from tests.contrib.beside_default.moving.project import stock_project
from tests.seeds import seeds

pytestmark = pytest.mark.processes

SETTINGS = """
DATABASES |= {stock!r}
TIME_ZONE = "Europe/Berlin"
SILENCED_SYSTEM_CHECKS = ["raftlog.E036"]
"""
PAIRS = [(old, new) for old in ("sqlite", "postgresql") for new in ("sqlite", "postgresql")]
IN_THE_GATE = ("postgresql", "sqlite", seeds(1)[0])
RUNS = [
    pytest.param(old, new, seed, marks=[pytest.mark.postgresql] * ("postgresql" in (old, new)) + marks)
    for old, new in PAIRS
    for seed in seeds(3 if old == new else 6)
    for marks in [[] if (old, new, seed) == IN_THE_GATE else [pytest.mark.long("variants")]]
]


@pytest.mark.parametrize(("old", "new", "seed"), RUNS)
def test_moved_models_answer_like_the_stock_backend(tmp_path, old, new, seed):
    generated = Generated(seed, old, new)
    with stock_project(tmp_path, old, new) as project:
        project.define(generated.source)
        project.add_raftlog()
        stock = {"stock_new": project.another_database(new, "c"), "stock_old": project.another_database(old, "d")}
        project.append("project_settings.py", SETTINGS.format(stock=stock))
        project.run(f"""
            from tests.contrib.beside_default.moving import round_trip
            round_trip.run(fill, {generated.flaw!r}, is_running_cluster={seed % 2})
        """)
