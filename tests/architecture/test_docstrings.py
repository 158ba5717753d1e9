"""A file is one RPC, one thread or one idea."""

from tests.architecture.source import PACKAGE, ROOT

MAX_LINES = 500


def test_a_file_stays_under_the_ceiling_and_says_what_it_is_for():
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in sorted(PACKAGE.rglob("*.py"))}
    assert [name for name, text in texts.items() if text.count("\n") > MAX_LINES] == []
    assert [
        name
        for name, text in texts.items()
        if text.strip() and "/migrations/" not in name and not text.lstrip().startswith(('"""', 'r"""', "#!"))
    ] == [], "the first line says the purpose of the module"
