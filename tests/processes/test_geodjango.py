"""A GeoDjango project on SpatiaLite gives the same answers on three hosts, whichever of them wrote the rows."""

import subprocess
import sys

import pytest

from raftlog.backends.sqlite3.inspection.contents import differences, read_contents
from raftlog.exceptions import RaftlogError
from tests import services
from tests.hosts import HostCluster

pytestmark = pytest.mark.long("scenarios")

LOADS = """
import sqlite3
from django.contrib.gis import gdal
connection = sqlite3.connect(":memory:")
connection.enable_load_extension(True)
connection.load_extension("mod_spatialite")
gdal.gdal_version()
"""
WRITES = """
from django.contrib.gis.geos import Point, Polygon
from tests.processes.atlas.models import Place
for at in range({start}, {start} + 6):
    Place.objects.create(name=f"place {{at}}", point=Point(at, at), area=Polygon.from_bbox((at, at, at + 2, at + 2)))
Place.objects.filter(name="place {start}").update(point=Point(50, 50))
moved = Place.objects.get(name=f"place {{{start} + 1}}")
moved.point = Point(moved.pk, 0.5)
moved.save()
Place.objects.filter(name=f"place {{{start} + 2}}").delete()
"""
QUERIES = """
from django.contrib.gis.db.models.functions import Distance
from django.contrib.gis.geos import Point, Polygon
from tests.processes.atlas.models import Place
places = Place.objects.order_by("pk")
print("within", list(places.filter(point__within=Polygon.from_bbox((2, 2, 12, 12))).values_list("name", flat=True)))
near = places.annotate(far=Distance("point", Point(5, 5, srid=4326))).order_by("far", "pk")
print("distance", [(place.name, place.far.m) for place in near])
print("areas", list(places.filter(area__distance_lte=(Point(4, 4, srid=3857), 3)).values_list("pk", flat=True)))
"""


@pytest.fixture
def python() -> str:
    """This Python, if its SQLite loads SpatiaLite."""
    if not subprocess.run([sys.executable, "-c", LOADS], check=False, capture_output=True).returncode:
        return sys.executable
    return services.missing("GDAL and SpatiaLite do not load (Debian: libgdal32, libsqlite3-mod-spatialite)")


def test_distances_and_areas_are_identical_on_three_hosts_after_each_has_written(tmp_path, python):
    command = (python, "-m", "django")
    with HostCluster(3, tmp_path, settings_module="tests.processes.atlas_settings", command=command) as cluster:
        settings = cluster["c"].environment["DJANGO_SETTINGS_MODULE"]
        cluster["c"].environment["DJANGO_SETTINGS_MODULE"] = "raftlog.testing.node_settings"  # without SpatiaLite
        cluster.start()
        with pytest.raises(RaftlogError, match="nothing was proposed, because SQLite on c lacks the module virtual"):
            cluster.migrate()
        cluster["c"].stop()
        cluster["c"].environment["DJANGO_SETTINGS_MODULE"] = settings
        cluster["c"].start()
        cluster.wait_for(lambda found: found["c"], 60, "c answers")
        cluster.migrate()
        for number, node in enumerate(cluster):
            node.shell(WRITES.format(start=6 * number))
        cluster.wait_all_applied(timeout=120)
        found = [node.shell(QUERIES) for node in cluster]
        assert found[0] == found[1] == found[2]
        assert "'place 3', 'place 4', 'place 5'" in found[0]
        assert found[0].count("place ") > 15
        one, *others = [read_contents(node.database) for node in cluster]
        assert len(one["idx_atlas_place_point"].rows) == len(one["atlas_place"].rows) == 15
        assert [differences(one, other) for other in others] == [[], []]
