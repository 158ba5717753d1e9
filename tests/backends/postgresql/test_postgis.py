"""GeoDjango's models and PostGIS's own rows survive replication and snapshots."""

import os
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from django.db import ProgrammingError, connections
from django.test.utils import isolate_apps

from raftlog.apply.administration import administration_of
from raftlog.apply.metadata.tables import ensure_tables
from raftlog.client.transaction_log import InlineLog
from raftlog.snapshots import make as snapshots
from tests import services
from tests.backends import postgresql
from tests.backends.postgresql.snapshots import ALIAS, snapshot_of

pytestmark = [pytest.mark.long("versions"), pytest.mark.postgresql]  # the newest server has PostGIS

OWN_SYSTEM = """INSERT INTO spatial_ref_sys (srid, auth_name, auth_srid, srtext, proj4text)
SELECT 990000, 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4326"""


@pytest.fixture(autouse=True)
def postgis(django_db_blocker):
    with postgresql.connect(postgresql.settings(0)) as raw:
        if not raw.execute("SELECT FROM pg_available_extensions WHERE name = 'postgis'").rowcount:
            services.missing("the server has no PostGIS")
    with django_db_blocker.unblock():
        yield


def running(settings):
    log = InlineLog()
    return closing(postgresql.Running(ALIAS, settings | {"ENGINE": "raftlog.backends.postgis"}, log)), log


def take_snapshot(database, path):
    with database.connection.applying():
        ensure_tables(ALIAS)
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute("UPDATE raftlog_appliedindex SET applied_index = 7, applied_term = 1, cluster_id = repeat('c', 32)")
    snapshot_of(path)


def project_tables(settings):
    with closing(postgresql.Replica(settings)) as replica:
        replica.assert_fingerprints()
        found = postgresql.contents(replica.connection)
        return {name: found[name] for name in replica.applier.schema.table_names()}


@pytest.fixture
def shop():
    from django.contrib.gis.db import models  # it loads GDAL

    with isolate_apps("raftlog"):

        class Shop(models.Model):
            at = models.PointField()
            area = models.PolygonField(geography=True, null=True)

            class Meta:
                app_label = "raftlog"
                db_table = "shop"

            def __str__(self):
                return str(self.at)

        yield Shop


@pytest.mark.parametrize("options", [{}, {"server_side_binding": True}])
def test_geometries_and_reference_systems_reach_a_replica_and_a_snapshot(tmp_path, shop, options):
    from django.contrib.gis.geos import Point, Polygon

    shops, there = shop.objects.using(ALIAS), postgresql.settings(1)
    made, log = running(here := postgresql.settings(0, **options))
    with made as database, closing(postgresql.Replica(there)) as replica:
        log.observers.append(lambda index, body, result: replica.applier.apply_and_commit(index, body))
        take_snapshot(database, tmp_path / "without")
        database.connection.prepare_database()
        with database.connection.schema_editor() as editor:
            editor.create_model(shop)
        shops.bulk_create(shop(at=Point(n, n / 3), area=Polygon.from_bbox((n, 0, n + 1, 1))) for n in range(3))
        shops.filter(at__within=Polygon.from_bbox((0.5, 0, 1.5, 1))).update(at=Point(10.7, 59.9))
        shops.filter(area__intersects=Point(2.5, 0.5)).delete()
        database.run(OWN_SYSTEM)
        database.run("UPDATE spatial_ref_sys SET auth_name = 'changed' WHERE srid = 3857")  # pg_dump omits this row
        database.run("CREATE TABLE own (at geography(Point, 990000), srid int REFERENCES spatial_ref_sys)")
        database.run("INSERT INTO own VALUES ('SRID=990000;POINT(1 2)', 990000)")
        log.observers.clear()
        expected = project_tables(here)
        assert project_tables(there) == expected

        take_snapshot(database, tmp_path / "with")
        snapshots.dry_run_snapshot(ALIAS, tmp_path / "with", is_live=True)
        database.run("DELETE FROM spatial_ref_sys WHERE srid = 2000")
        snapshots.install_snapshot(ALIAS, tmp_path / "with")
        assert project_tables(here) == expected
        assert shops.get(at__dwithin=(Point(10, 60), 1)).at.coords == (10.7, 59.9)

        snapshots.install_snapshot(ALIAS, tmp_path / "without")
        assert project_tables(here) == {}


def test_a_database_that_is_emptied_for_a_repair_loses_the_rows_that_the_log_will_add_again(tmp_path):
    settings = postgresql.settings(0, "CREATE EXTENSION postgis")
    with running(settings)[0] as database, postgresql.connect(settings) as raw:
        database.run(OWN_SYSTEM)
        administration_of(connections[ALIAS]).move_aside(tmp_path / "raft", "test")
        assert raw.execute("SELECT srid FROM spatial_ref_sys WHERE srid IN (4326, 990000)").fetchall() == [(4326,)]


@contextmanager
def ordinary_role(*grants):
    """A database in which a superuser has created PostGIS for its owner."""
    settings, role = postgresql.settings(0, "CREATE EXTENSION postgis"), f"raftlog_gis_{os.getpid()}"
    with postgresql.parameter_privileges_locked(), postgresql.connect(settings) as admin:
        admin.execute(f"CREATE ROLE {role} LOGIN; GRANT SET ON PARAMETER session_replication_role TO {role}")
        try:
            admin.execute(f"ALTER DATABASE {settings['NAME']} OWNER TO {role}; ALTER SCHEMA public OWNER TO {role}")
            for grant in grants:
                admin.execute(grant.format(role))
            yield settings | {"USER": role}, admin
        finally:
            admin.execute(f"REASSIGN OWNED BY {role} TO CURRENT_USER; DROP OWNED BY {role}; DROP ROLE {role}")


def test_a_role_that_cannot_write_the_reference_systems_leaves_them_to_each_host(tmp_path):
    with ordinary_role() as (settings, admin), running(settings)[0] as database:
        admin.execute(OWN_SYSTEM)
        database.run("CREATE TABLE own AS SELECT 'SRID=990000;POINT(1 2)'::geography AS at")
        with pytest.raises(ProgrammingError, match="permission denied"):
            database.run("DELETE FROM spatial_ref_sys WHERE srid = 990000")
        take_snapshot(database, tmp_path / "snapshot")
        database.run("DELETE FROM own")
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        assert database.run("SELECT auth_name FROM own, spatial_ref_sys WHERE srid = ST_SRID(at)") == [("own",)]


def test_a_role_that_owns_the_reference_systems_gets_them_from_a_snapshot(tmp_path):
    with ordinary_role("ALTER TABLE spatial_ref_sys OWNER TO {}") as (settings, _), running(settings)[0] as database:
        database.run(OWN_SYSTEM)
        take_snapshot(database, tmp_path / "snapshot")
        expected = project_tables(settings)
        database.run("DELETE FROM spatial_ref_sys WHERE srid IN (2000, 990000)")
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        assert project_tables(settings) == expected


@pytest.mark.parametrize("is_own", [False, True])
def test_wrapped_settings_replace_the_stock_engine_or_one_that_derives_from_it(tmp_path, is_own):
    stock = "django.contrib.gis.db.backends.postgis"
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "base.py").write_text(
        f"from {stock} import base\nclass DatabaseWrapper(base.DatabaseWrapper): ..."
    )
    (tmp_path / "packaged.py").write_text(f"DATABASES = {{'default': {{'ENGINE': {'own' if is_own else stock!r}}}}}")
    code = "import django; django.setup(); from django.db import connection as c; "
    code += "print(hasattr(c, 'apply_port'), c.ops.postgis, type(c.creation).__module__)"
    wrapped = {"DJANGO_SETTINGS_MODULE": "raftlog.settings", "RAFTLOG_WRAPPED_SETTINGS": "packaged"}
    printed = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, env=os.environ | wrapped, text=True)
    assert printed.split() == ["True", "True", "raftlog.backends.postgresql.overrides"]
