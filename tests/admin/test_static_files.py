"""The pages refer only to static files that exist. A browser would otherwise show them unstyled, without an error."""

import re
from pathlib import Path

from django.contrib.staticfiles import finders

import raftlog


def test_every_static_file_that_a_template_names_exists(with_admin):
    templates = Path(raftlog.__file__).parent.glob("templates/**/*.html")
    names = {name for template in templates for name in re.findall(r'{% static "(.+?)" %}', template.read_text())}
    assert names
    assert [name for name in sorted(names) if not finders.find(name)] == []
