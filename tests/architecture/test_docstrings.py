"""A file is one RPC, one thread or one idea, and says which."""

from tests.architecture.source import PACKAGE, ROOT


def test_each_module_opens_with_a_docstring():
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in sorted(PACKAGE.rglob("*.py"))}
    assert [
        name
        for name, text in texts.items()
        if text.strip() and "/migrations/" not in name and not text.lstrip().startswith(('"""', 'r"""', "#!"))
    ] == [], "the first line says the purpose of the module"
