"""A schema with cascades, and the mark for tests of triggers."""

TREE = """
CREATE TABLE tree (
    id integer PRIMARY KEY, code text UNIQUE, total integer,
    parent REFERENCES tree (id) ON UPDATE CASCADE, twin REFERENCES tree (code) ON UPDATE SET NULL
);
CREATE TABLE leaf (tree_id UNIQUE REFERENCES tree (id) ON UPDATE CASCADE ON DELETE CASCADE);
INSERT INTO tree VALUES (1, 'a', 0, 1, 'a'), (2, 'b', 0, 1, 'a'), (3, 'c', 0, NULL, NULL);
INSERT INTO leaf VALUES (3);
"""
# The new row is reported before the deletion that has freed its key.
REVIVE = "CREATE TRIGGER own AFTER DELETE ON leaf BEGIN INSERT INTO tree (id) VALUES (OLD.tree_id); END;"
