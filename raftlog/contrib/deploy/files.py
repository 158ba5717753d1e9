"""Renders the deployment files from a plan, with the quoting that each format needs."""

import json
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.template import Context, Engine, Library

TEMPLATES: Final = Path(__file__).with_name("templates")
WRITTEN_BY: Final = "Written by `raft deploy`."
_LINE_OF_A_TAG: Final = re.compile(r"^({%[^%]*%})\n", re.MULTILINE)

register = Library()


def render_files(plan: Mapping[str, Any], environment: Mapping[str, str]) -> dict[str, str]:
    """Return file name -> content, for systemd. Raises ImproperlyConfigured if a format cannot hold a value."""
    name = plan["name"]
    templates = {
        f"{name}-node.service": "node.service",
        f"{name}-web.service": "web.service",
        f"{name}-nginx.conf": "nginx.conf",
        "haproxy.cfg": "haproxy.cfg",
        f"{name}-alerts.yml": "alerts.yml",
    }
    files = render_templates(templates, plan) | render_workers("worker.service", plan)
    # Both systemd and a shell can read this quoting.
    escaped = {key: re.sub(r'([\\"$`])', r"\\\1", value) for key, value in sorted(environment.items())}
    return files | {f"{name}.env": "".join([f"# {WRITTEN_BY}\n", *(f'{k}="{v}"\n' for k, v in escaped.items())])}


def render_workers(template: str, plan: Mapping[str, Any]) -> dict[str, str]:
    """Return file name -> content, with a file for each task worker."""
    files: dict[str, str] = {}
    for worker in plan["task_workers"]:
        file_name = f"{plan['name']}-{worker.name}{Path(template).suffix}"
        files |= render_templates({file_name: template}, {**plan, "worker": worker})
    return files


def render_templates(templates: Mapping[str, str], plan: Mapping[str, Any]) -> dict[str, str]:
    """Turn file name -> template name into file name -> content."""
    sources = {path.name: _LINE_OF_A_TAG.sub(r"\1", path.read_text()) for path in TEMPLATES.iterdir()}
    engine = Engine(builtins=[__name__], loaders=[("django.template.loaders.locmem.Loader", sources)])
    context = {**plan, "written_by": WRITTEN_BY}
    return {
        file_name: engine.get_template(template).render(Context(context, autoescape=False, use_l10n=False))
        for file_name, template in templates.items()
    }


@register.filter(name="json")
def as_json(value: str | list[str] | dict[str, str]) -> str:
    """Quote a value for YAML, which would read a name such as `no` as a boolean."""
    return json.dumps(value, ensure_ascii=False)


@register.filter
def compose_string(value: str) -> str:
    """Quote a value for Compose, which substitutes variables."""
    return as_json(value.replace("$", "$$"))


@register.filter
def shell_command(arguments: list[str]) -> str:
    return shlex.join(arguments)


@register.filter
def quoted(value: str) -> str:
    """Quote a value for HAProxy or nginx. nginx has no way to escape a dollar sign."""
    _refuse(value, r'["$%\\\x00-\x1f]')
    return f'"{value}"' if re.search(r"[\s#;{}']", value) else value


@register.filter
def unit_path(value: str) -> str:
    """Escape a path for a systemd setting that takes no quotes."""
    _refuse(value, r"[\\\x00-\x1f]")
    return value.replace("%", "%%")


@register.filter
def unit_string(value: str) -> str:
    """Quote a value for a systemd setting that substitutes no variables."""
    escaped = unit_path(value).replace('"', '\\"')
    return f'"{escaped}"'


@register.filter
def unit_command(arguments: list[str]) -> str:
    """Quote a command line for systemd (systemd.service(5))."""
    words = [unit_path(word).replace("$", "$$").replace('"', '\\"') for word in arguments]
    return " ".join(word if re.fullmatch(r"[\w@+=:,./-]+", word) else f'"{word}"' for word in words)


def _refuse(value: str, characters: str) -> None:
    if found := re.search(characters, value):
        raise ImproperlyConfigured(f"The deployment files cannot hold the {found[0]!r} in {value!r}. Rename it.")
