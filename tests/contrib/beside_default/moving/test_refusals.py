"""What a move would break is refused by name, by `--dry-run` before `migrate` and by the move itself."""

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

MODELS = """
class Product(models.Model):
    stock = models.IntegerField(default=1)
    {}
"""
MOVE = ("raft", "move", "--noinput")
TRIGGERS = {
    "sqlite": ["CREATE TRIGGER restock AFTER INSERT ON auth_user BEGIN UPDATE shop_product SET stock = 9; END"],
    "postgresql": [
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS "
        "$$ BEGIN UPDATE shop_product SET stock = 9; RETURN NEW; END $$",
        "CREATE TRIGGER restock AFTER INSERT ON auth_user FOR EACH ROW EXECUTE FUNCTION f()",
    ],
}


def begin(project, extra="", *, sql=(), values=""):
    project.define(MODELS.format(extra))
    project.run(f"""
        call_command("makemigrations")
        call_command("migrate")
        Product.objects.create({values})
        for statement in {sql!r}:
            connection.cursor().execute(statement)
    """)
    project.add_raftlog("shop")


def refusals(project):
    """Return what both runs say. The first changes only scratch databases. The second leaves the old table in use."""
    before = project.manage("raft", "move", "--dry-run", code=1)
    assert not (project.directory / "raft").exists()
    project.manage("migrate")
    after = project.manage(*MOVE, code=1)
    project.replicate()
    assert project.evaluate("Product.objects.count()") == 1
    return before, after


@pytest.mark.parametrize("old", VENDORS)
def test_what_would_follow_the_old_table_is_named(tmp_path, old):
    view = "CREATE VIEW total AS SELECT sum(stock) AS stock FROM shop_product"
    table = "CREATE TABLE leftover (product bigint REFERENCES shop_product (id) ON DELETE CASCADE)"
    with stock_project(tmp_path, old) as project:
        begin(project, sql=[view, table, *TRIGGERS[old]])
        for text in refusals(project):
            assert all(name in text for name in ("The view total", "The trigger restock", "The foreign key leftover"))


@pytest.mark.postgresql
@pytest.mark.parametrize(
    ("extra", "named"),
    [
        (
            "class Meta: constraints = [models.UniqueConstraint(fields=['stock'], name='once', nulls_distinct=False)]",
            "cannot enforce the constraint once of shop.Product",
        ),
        ("name = models.TextField(db_collation='C')", "shop.Product.name has a collation"),
    ],
    ids=["constraint", "collation"],
)
def test_what_sqlite_cannot_enforce_is_named(tmp_path, extra, named):
    with stock_project(tmp_path, "postgresql") as project:
        begin(project, extra)
        assert named in project.manage("raft", "move", "--dry-run", code=1)


@pytest.mark.postgresql
def test_a_refused_value_is_named_with_its_row_and_column(tmp_path):
    with stock_project(tmp_path, "sqlite", "postgresql") as project:
        begin(project, values="pk=617, stock=2**31")
        for text in refusals(project):
            assert "shop.Product with the primary key 617: stock does not fit in 32 bits" in text


def test_a_row_that_a_new_constraint_refuses_is_named(tmp_path):
    with stock_project(tmp_path) as project:
        begin(project, values="pk=617, stock=-1")
        constraint = "models.CheckConstraint(condition=models.Q(stock__gte=0), name='not_negative')"
        project.define(MODELS.format(f"class Meta: constraints = [{constraint}]"))
        project.run("call_command('makemigrations'); call_command('migrate')")

        assert "primary key 617: CHECK constraint failed: not_negative" in project.manage(*MOVE, code=1)


@pytest.mark.parametrize("old", VENDORS)
def test_a_unique_index_that_was_made_by_hand_is_not_lost(tmp_path, old):
    index = "CREATE UNIQUE INDEX by_hand ON shop_product (stock)"
    with stock_project(tmp_path, old) as project:
        begin(project, sql=[index])
        assert "The unique constraint by_hand" in project.manage("raft", "move", "--dry-run", code=1)
        project.manage("migrate")

        assert "The unique constraint by_hand of shop_product is missing" in project.manage(*MOVE, code=1)
        project.run(f"connections['replicated'].cursor().execute({index!r}); call_command(*{MOVE})")


@pytest.mark.parametrize("old", VENDORS)
def test_a_trigger_of_the_old_table_is_not_lost(tmp_path, old):
    with stock_project(tmp_path, old) as project:
        begin(project, sql=[statement.replace("auth_user", "shop_product") for statement in TRIGGERS[old]])
        for text in refusals(project):
            assert "The trigger restock of shop_product is missing in 'replicated'" in text


@pytest.mark.parametrize("old", VENDORS)
def test_the_dry_run_expects_the_constraints_that_the_model_declares(tmp_path, old):
    declared = """code = models.TextField(unique=True, db_column="other")
    size = models.PositiveIntegerField(default=1)
    class Meta:
        unique_together = [("code", "stock")]
        constraints = [
            models.UniqueConstraint(fields=["size", "stock"], name="plain"),
            models.UniqueConstraint(fields=["size"], condition=models.Q(stock=0), name="partial"),
            models.UniqueConstraint(models.F("size") + 1, name="computed"),
            models.CheckConstraint(condition=models.Q(size__gt=0), name="checked"),
        ]"""
    with stock_project(tmp_path, old) as project:
        begin(project, declared)
        assert "Nothing prevents" in project.manage("raft", "move", "--dry-run")


@pytest.mark.parametrize("rule", ["DB_CASCADE", "DB_SET_NULL"])
def test_replacing_the_rows_of_migrations_changes_no_other_model(tmp_path, rule):
    seed = "migrations.RunPython(lambda apps, editor: apps.get_model('shop', {!r}).objects.create({}))"
    with stock_project(tmp_path) as project:
        project.define(MODELS.format(""))
        project.manage("makemigrations", "shop")
        project.add_migration("0002_seed", "0001_initial", seed.format("Product", "pk=1"))
        project.manage("migrate")
        project.add_raftlog("shop", "extras")
        project.append("project_settings.py", "INSTALLED_APPS += ['extras']\n")
        field = f"models.ForeignKey('shop.Product', models.{rule}, null=True)"
        project.write("extras/models.py", f"from django.db import models\nclass Extra(models.Model):\n    of = {field}")
        project.write("extras/migrations/__init__.py", "")
        project.write(
            "extras/migrations/0001_initial.py",
            f"""
            from django.db import migrations, models
            class Migration(migrations.Migration):
                dependencies = [("shop", "0002_seed")]
                operations = [
                    migrations.CreateModel("Extra", [("id", models.BigAutoField(primary_key=True)), ("of", {field})]),
                    migrations.RunSQL("INSERT INTO extras_extra (of_id) VALUES (1)"),
                ]
            """,
        )
        for text in refusals(project):
            assert "in shop.Product would change extras.Extra" in text


def test_a_default_of_an_unknown_engine_is_refused(tmp_path):
    with stock_project(tmp_path) as project:
        begin(project)
        project.manage("migrate")
        other_engine = "connection.vendor, connection.display_name = 'mysql', 'MariaDB'\n"
        program = f"{other_engine}call_command('raft', 'move', '--dry-run')"

        assert "'default' is MariaDB, whose counters" in project.run(program, code=1)


def test_the_last_lines_say_that_no_backup_has_the_rows(tmp_path):
    with stock_project(tmp_path) as project:
        begin(project)
        assert "Nothing prevents" in project.manage("raft", "move", "--dry-run")
        project.manage("migrate")

        assert "and raftlog makes none" in " ".join(project.manage(*MOVE).split())


@pytest.mark.postgresql
def test_a_local_time_that_does_not_exist_is_named(tmp_path):
    with stock_project(tmp_path, "sqlite", "postgresql") as project:
        project.append("project_settings.py", "USE_TZ, TIME_ZONE = False, 'Europe/Berlin'\n")
        twice = "repeated = models.DateTimeField(default='2024-10-27 02:30')"
        begin(project, f"{twice}; skipped = models.DateTimeField()", values="pk=617, skipped='2024-03-31 02:30'")
        for text in refusals(project):
            assert "primary key 617: skipped does not exist in the time zone Europe/Berlin" in text


@pytest.mark.postgresql
def test_a_check_constraint_that_was_made_by_hand_is_not_lost(tmp_path):
    with stock_project(tmp_path, "postgresql") as project:
        by_hand = "ALTER TABLE shop_product ADD CONSTRAINT by_hand CHECK (stock > 0)"
        size = "size = models.PositiveIntegerField(default=1)"  # with a check of its own
        begin(project, size, sql=[by_hand])
        assert "The check constraint by_hand" in project.manage("raft", "move", "--dry-run", code=1)
        project.manage("migrate")

        assert "The check constraint by_hand of shop_product is missing" in project.manage(*MOVE, code=1)
        constraint = "models.CheckConstraint(condition=models.Q(stock__gt=0), name='by_hand')"
        project.define(MODELS.format(f"{size}\n    class Meta: constraints = [{constraint}]"))
        project.manage("makemigrations")
        project.run(f"call_command('migrate'); call_command(*{MOVE})")


def test_a_new_table_that_has_missed_a_constraint_is_named(tmp_path):
    with stock_project(tmp_path) as project:
        begin(project)
        project.manage("migrate")
        project.replicate()
        constraint = "models.CheckConstraint(condition=models.Q(stock__gt=0), name='in_stock')"
        project.define(MODELS.format(f"class Meta: constraints = [{constraint}]"))
        project.run("call_command('makemigrations'); call_command('migrate')")
        project.replicate("shop")

        assert "The check constraint in_stock of shop_product is missing" in project.manage(*MOVE, code=1)
        project.run("connections['replicated'].cursor().execute('DROP TABLE shop_product')")
        project.run(f"call_command('migrate'); call_command(*{MOVE})")
        assert "CHECK constraint failed: in_stock" in project.run("Product.objects.create(stock=0)", code=1)


@pytest.mark.parametrize("old", VENDORS)
def test_a_key_whose_row_was_deleted_is_named_before_its_constraint_returns(tmp_path, old):
    owner = "owner = models.ForeignKey('auth.User', models.DO_NOTHING, null=True, db_constraint={})"
    with stock_project(tmp_path, old) as project:
        project.define(MODELS.format(owner.format(False)))
        project.add_raftlog("shop")
        project.run("""
            call_command("makemigrations")
            call_command("migrate")
            for pk, owner in ((615, None), (616, User.objects.create().pk), (617, 99)):
                Product.objects.create(pk=pk, owner_id=owner)
        """)
        project.define(MODELS.format(owner.format(True)))
        project.replicate()

        text = project.manage("raft", "move", "--dry-run", code=1)

        assert "shop.Product with the primary key 617: owner_id names no auth.User" in text
        assert text.count("names no") == 1
