"""Whatever an old table has and the new one lacks is named in one run, with advice that can be followed."""

import json
import re

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

MOVE = ("raft", "move", "--noinput")
DRY_RUN = ("raft", "move", "--dry-run")
TICKET = """
class Ticket(models.Model):
    email = models.CharField(max_length=50, null=True)
    size = models.IntegerField(null=True)
"""
ORDINARY = """
from django.db.models.functions import Lower, Now

class Tag(models.Model):
    name = models.SlugField(primary_key=True)

class Ticket(models.Model):
    code = models.CharField(max_length=20, unique=True, db_column="Code", db_comment="as printed")
    email = models.TextField(db_index=True, db_default="a%b")
    size = models.PositiveIntegerField(default=1)
    double = models.GeneratedField(expression=models.F("size") * 2, output_field=models.IntegerField(), db_persist=True)
    made = models.DateTimeField(db_default=Now())
    data = models.JSONField(null=True)
    token, address = models.UUIDField(null=True), models.GenericIPAddressField(null=True)
    took, is_open, share = models.DurationField(null=True), models.BooleanField(null=True), models.FloatField(null=True)
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    tags = models.ManyToManyField(Tag)
    class Meta:
        db_table_comment = "requests for help"
        unique_together = [("code", "size")]
        indexes = [models.Index(fields=["-size"]), models.Index(Lower("email"), name="by_email")]
        constraints = [
            models.UniqueConstraint(fields=["size", "email"], name="plain"),
            models.UniqueConstraint(fields=["size"], condition=models.Q(email=""), name="partial"),
            models.CheckConstraint(condition=models.Q(size__gt=0), name="checked"),
        ]

class Urgent(Ticket):
    pass

class Shelf(models.Model):
    above = models.ForeignKey("self", models.DB_CASCADE, null=True)

class Pair(models.Model):
    pk = models.CompositePrimaryKey("right", "left")
    left, right = models.IntegerField(), models.IntegerField()
"""
# Each statement, with the words that name its loss.
ESSENTIAL = {
    "CREATE UNIQUE INDEX once ON shop_ticket (email) WHERE size > 0": "unique constraint once",
    "ALTER TABLE shop_ticket ADD CONSTRAINT apart EXCLUDE (size WITH =)": "exclusion constraint apart",
    "ALTER TABLE shop_ticket ADD CONSTRAINT up FOREIGN KEY (size) REFERENCES shop_ticket": "foreign key up",
    "ALTER TABLE shop_ticket ALTER email SET DEFAULT 'none'": "default of the column email",
    "ALTER TABLE shop_ticket ALTER email SET NOT NULL": "NOT NULL constraint of the column email",
    'ALTER TABLE shop_ticket ALTER email TYPE varchar(50) COLLATE "C"': "collation of the column email",
    "ALTER TABLE shop_ticket ALTER id SET INCREMENT BY 10": "sequence setting of the column id",
    "ALTER TABLE shop_ticket ENABLE ROW LEVEL SECURITY": "row security",
    "CREATE POLICY own ON shop_ticket USING (email = current_user)": "policy own",
    "CREATE RULE forever AS ON DELETE TO shop_ticket WHERE old.size = 9 DO INSTEAD NOTHING": "rule forever",
    "CREATE PUBLICATION warehouse FOR TABLE shop_ticket WHERE (id > 0)": "publication warehouse",
    "GRANT SELECT, UPDATE ON shop_ticket TO pg_monitor": "grant to the role pg_monitor",
    "GRANT SELECT (email) ON shop_ticket TO PUBLIC": "grant to the role PUBLIC",
    "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'": "trigger passing",
    "CREATE TRIGGER passing BEFORE UPDATE ON shop_ticket FOR EACH ROW EXECUTE FUNCTION pass()": "trigger passing",
}
OPTIONAL = {
    "CREATE INDEX by_email ON shop_ticket (lower(email))": "index by_email",
    "CREATE STATISTICS together ON email, size FROM shop_ticket": "statistics object together",
    "ALTER TABLE shop_ticket SET (fillfactor = 70)": "storage parameter fillfactor",
    "ALTER TABLE shop_ticket ALTER size SET STATISTICS 500": "statistics target of the column size",
    "COMMENT ON TABLE shop_ticket IS 'by hand'": "comment",
    "CREATE FUNCTION ids() RETURNS bigint LANGUAGE sql AS 'SELECT id FROM shop_ticket'": "use in the function ids",
    "ALTER TABLE shop_ticket ALTER email SET (n_distinct = 5)": "setting of the column email",
}


def execute(alias, statements):
    """Return a program that runs the statements."""
    return f"for sql in {list(statements)!r}:\n    connections[{alias!r}].cursor().execute(sql)\n"


def begin(project, statements=(), models=TICKET):
    project.define(models)
    migrate = "call_command('makemigrations'); call_command('migrate')\n"
    project.run(migrate + execute("default", statements) + "Ticket.objects.create(email='a')")
    project.add_raftlog("shop")


def advised_sql(text, alias):
    """Return the statements that the text gives for this database."""
    blocks = re.findall(rf"run this in '{alias}'.*:\n((?:    (?s:.*?);\n)+)", text)
    return [sql for block in blocks for sql in re.findall(r"    ((?s:.*?));\n", block)]


@pytest.mark.parametrize("new", VENDORS)
@pytest.mark.parametrize("old", VENDORS)
def test_an_ordinary_table_loses_nothing_in_either_direction(tmp_path, old, new):
    with stock_project(tmp_path, old, new) as project:
        begin(project, models=ORDINARY)
        program = f"""
            call_command(*{DRY_RUN}, "--json")
            call_command("migrate", verbosity=0)
            call_command(*{MOVE}, "--json")
        """
        text = project.run(program)
        project.replicate()
        text += project.run(program)

    results = [json.loads(line) for line in text.splitlines() if line.startswith("{")]
    assert [each["left_behind"] for each in results] == [[]] * 4
    assert [bool(each["engine_changes"]) for each in results] == [old != new] * 4


@pytest.mark.postgresql
def test_one_run_names_every_loss_and_its_sql_keeps_it(tmp_path):
    with stock_project(tmp_path, "postgresql", "postgresql") as project:
        begin(project, [*ESSENTIAL, *OPTIONAL])
        before = project.manage(*DRY_RUN, code=1)
        after = project.run(f"call_command('migrate'); call_command(*{MOVE})", code=1)
        for text in (before, after):
            refused, _, listed = text.partition("would not stop the move")
            assert [name for name in ESSENTIAL.values() if f"The {name} of shop_ticket" not in refused] == []
            assert [name for name in OPTIONAL.values() if f"The {name} of shop_ticket" not in listed] == []

        moved = project.run(execute("replicated", advised_sql(after, "replicated")) + f"call_command(*{MOVE})")

        assert "of shop_ticket" not in moved

        project.replicate()  # the old table in `default` still has all these names
        back = project.run(f"call_command('migrate'); call_command(*{MOVE})", code=1)
        assert [name for name in ESSENTIAL.values() if f"The {name} of shop_ticket" not in back] == []
        returned = project.run(execute("default", advised_sql(back, "default")) + f"call_command(*{MOVE})")
        assert "of shop_ticket" not in returned


@pytest.mark.postgresql
def test_what_sqlite_cannot_have_is_dropped_with_the_advised_sql(tmp_path):
    with stock_project(tmp_path, "postgresql") as project:
        begin(project, [*ESSENTIAL, *OPTIONAL])
        refused = project.manage(*DRY_RUN, code=1)

        text = project.run(execute("default", advised_sql(refused, "default")) + f"call_command(*{DRY_RUN})")

        assert "The index by_email of shop_ticket is missing" in text
        assert "ignore case only in ASCII" in text
        assert "NULL will come first" in text


@pytest.mark.postgresql
def test_default_privileges_that_both_databases_have_are_no_loss(tmp_path):
    grant = "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO pg_monitor"
    with stock_project(tmp_path, "postgresql", "postgresql") as project:
        begin(project, ["GRANT SELECT ON shop_ticket TO pg_monitor"])

        assert "pg_monitor" not in project.run(execute("replicated", [grant]) + f"call_command(*{DRY_RUN})")


@pytest.mark.postgresql
def test_other_tables_and_functions_that_depend_on_the_table_are_named(tmp_path):
    statements = [
        "CREATE TABLE archive () INHERITS (shop_ticket)",
        "CREATE FUNCTION label(shop_ticket) RETURNS text LANGUAGE sql AS 'SELECT $1.email'",
        "CREATE PUBLICATION everything FOR ALL TABLES",
        "ALTER TABLE shop_ticket ALTER size TYPE numeric",
    ]
    with stock_project(tmp_path, "postgresql", "postgresql") as project:
        begin(project, statements)
        refused = project.manage(*DRY_RUN, code=1).partition("would not stop the move")[0]

    for name in ("child table archive", "function public.label(", "publication everything", "type of the column size"):
        assert name in refused


@pytest.mark.postgresql
def test_rows_that_row_security_hides_are_not_left_behind(tmp_path):
    statements = [
        "GRANT SELECT ON ALL TABLES IN SCHEMA public TO pg_monitor",
        "ALTER TABLE shop_ticket ENABLE ROW LEVEL SECURITY",
    ]
    with stock_project(tmp_path, "postgresql") as project:
        begin(project, [*statements, "GRANT SELECT ON ALL SEQUENCES IN SCHEMA public TO pg_monitor"])
        project.append("project_settings.py", "DATABASES['default']['OPTIONS'] = {'assume_role': 'pg_monitor'}\n")

        text = project.manage(*DRY_RUN, "--leave-behind", "shop_ticket.row_security", code=1)

    assert "Row security may hide rows of shop_ticket" in text


@pytest.mark.parametrize("old", VENDORS)
def test_a_relation_that_has_become_a_plain_field_stops_no_move(tmp_path, old):
    with stock_project(tmp_path, old) as project:
        begin(project, models=f"{TICKET}    owner = models.ForeignKey('auth.User', models.CASCADE, null=True)")
        project.define(f"{TICKET}    owner = models.IntegerField(null=True, db_column='owner_id', db_index=True)")

        assert "of shop_ticket" not in project.run(f"call_command('makemigrations'); call_command(*{DRY_RUN})")


@pytest.mark.postgresql
def test_a_key_that_an_earlier_django_has_created_is_no_loss(tmp_path):
    statements = [
        "DROP TABLE shop_ticket",
        "CREATE TABLE shop_ticket (id serial PRIMARY KEY, email varchar(50), size integer)",
    ]
    with stock_project(tmp_path, "postgresql", "postgresql") as project:
        begin(project, statements)
        program = f"call_command(*{DRY_RUN}); call_command('migrate'); call_command(*{MOVE})"

        assert "of shop_ticket" not in project.run(program)


def test_the_clauses_of_an_sqlite_table_stay_behind_only_by_name(tmp_path):
    table = """CREATE TABLE shop_ticket (
        id integer PRIMARY KEY AUTOINCREMENT,
        email text NOT NULL COLLATE NOCASE UNIQUE ON CONFLICT IGNORE,
        size integer DEFAULT 1 CHECK (size > 0) REFERENCES shop_ticket,
        CHECK (size < 9)
    ) STRICT"""
    names = [
        "NOT NULL constraint of the column email",
        "collation of the column email",
        "unique constraint sqlite_autoindex_shop_ticket_1",
        "conflict clause email",
        "default of the column size",
        "check constraint size",
        "check constraint (size<9)",
        "foreign key size",
        "option STRICT",
    ]
    with stock_project(tmp_path) as project:
        begin(project, ["DROP TABLE shop_ticket", table])
        before = project.manage(*DRY_RUN, code=1)
        after = project.run(f"call_command('migrate'); call_command(*{MOVE})", code=1)
        for text in (before, after):
            assert [name for name in names if f"The {name} of shop_ticket" not in text] == []
        assert "names shop_ticket.typo, but only" in project.manage(*MOVE, "--leave-behind", "shop_ticket.typo", code=1)

        labels = re.findall(r"pass --leave-behind '?([^'\s]+)", after)
        moved = json.loads(project.manage(*MOVE, "--json", "--leave-behind", *labels))

    assert len(moved["left_behind"]) == len(names)


def test_a_definition_with_the_same_name_must_have_the_same_effect(tmp_path):
    index = "CREATE UNIQUE INDEX once ON shop_ticket (email) WHERE size > {}"
    with stock_project(tmp_path) as project:
        begin(project, [index.format(0)])
        program = "call_command('migrate')\n" + execute("replicated", [index.format(5)]) + f"call_command(*{MOVE})"
        text = project.run(program, code=1)

        assert "The unique constraint once of shop_ticket differs in 'replicated'" in text
        project.run(execute("replicated", advised_sql(text, "replicated")) + f"call_command(*{MOVE})")


def test_the_way_back_gives_advice_that_can_be_followed_and_names_the_scheduled_calls(tmp_path):
    index = "CREATE UNIQUE INDEX one_per_email ON shop_ticket (lower(email))"
    with stock_project(tmp_path) as project:
        project.define(TICKET)
        project.manage("makemigrations")
        project.add_migration("0002_index", "0001_initial", f"migrations.RunSQL({index!r})")
        begin(project)
        project.write("shop/commands.py", "from raftlog import command\n@command\ndef expire() -> None:\n    pass\n")
        project.run(f"""
            from datetime import timedelta
            from shop.commands import expire
            call_command(*{DRY_RUN})
            call_command("migrate")
            call_command(*{MOVE})
            expire.using(run_after=timedelta(days=1)).schedule()
        """)
        project.replicate()

        assert "once `manage.py raft move` has created the table" in project.manage(*DRY_RUN, code=1)
        refused = project.run(f"call_command('migrate'); call_command(*{MOVE})", code=1)
        assert "new migration" not in refused
        moved = project.run(execute("default", advised_sql(refused, "default")) + f"call_command(*{MOVE})")
        assert "scheduled calls stay in 'replicated': shop.expire (1)" in moved
        assert "one_per_email" in project.run("Ticket.objects.create(email='A')", code=1)


def test_the_table_of_a_model_is_not_taken_for_an_old_one(tmp_path):
    models = """
        from raftlog.models import ReplicatedModel

        class Stock({}):
            pass

        class StockMove(ReplicatedModel):
            order, line = models.IntegerField(), models.IntegerField()
            class Meta:
                db_table, unique_together = "shop_stock_moved", [("order", "line")]
    """
    add = "StockMove.objects.create(order=1, line=1)"
    with stock_project(tmp_path) as project:
        project.define(models.format("models.Model"))
        project.add_raftlog()
        project.run(f"call_command('makemigrations'); call_command('migrate'); Stock.objects.create(); {add}")
        for base in ("ReplicatedModel", "models.Model", "ReplicatedModel"):
            project.define(models.format(base))
            text = project.run(f"call_command('migrate'); call_command(*{MOVE}); call_command(*{MOVE})")
            assert "nothing to move" in text

        assert "UNIQUE constraint failed" in project.run(add, code=1)
