"""NetBox, which documents networks. It takes advisory locks in Python and in triggers, and needs PostgreSQL."""

from tests.applications.application import Application

CONFIGURATION = """
import os
ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = "NetBox requires fifty characters here, before the hosts replace it"
API_TOKEN_PEPPERS = {1: SECRET_KEY}
DATABASES = {"default": {"CONN_MAX_AGE": 300}}
REDIS = {
    name: {"HOST": "127.0.0.1", "PORT": int(os.environ["REDIS_PORT"]), "DATABASE": number}
    for number, name in enumerate(["tasks", "caching"])
}
CENSUS_REPORTING_ENABLED = False
ISOLATED_DEPLOYMENT = True
"""
SETTINGS = """
os.environ |= {"NETBOX_CONFIGURATION": "netbox_configuration", "NETBOX_ROOT": str(HOST)}
from netbox.settings import *
"""
PREPARE = """
from dcim.models import DeviceRole, DeviceType, InterfaceTemplate, Manufacturer, Region, Site
from ipam.models import Prefix
from users.models import Token
for user in users:
    Token.objects.create(user=user, key=user.username.ljust(12, "0"), token="t" * 40)
Region.objects.create(name="world", slug="world")
Site.objects.create(name="site", slug="site")
DeviceRole.objects.create(name="switch", slug="switch")
maker = Manufacturer.objects.create(name="maker", slug="maker")
model = DeviceType.objects.create(manufacturer=maker, model="model", slug="model")
for number in range(2):
    InterfaceTemplate.objects.create(device_type=model, name=f"eth{number}", type="1000base-t")
Prefix.objects.create(prefix="10.0.0.0/16")
"""


def visit(client, name):
    token = {"Authorization": f"Bearer nbt_{client.user.ljust(12, '0')}.{'t' * 40}"}

    def create(path, **fields):
        return client.send_json(f"/api/{path}/", fields, **token)

    # Each request refers to a row that the previous host has just created.
    region = {"slug": "world"}
    for depth, kind in enumerate(["country", "city"], 1):
        found = create("dcim/regions", name=f"{kind}-{name}", slug=f"{kind}-{name}", parent=region)
        client.acknowledged(f"{kind}-{name}")
        client.expect(found["_depth"] == depth, "a region has the wrong depth")
        region = found["id"]

    title, earlier = f"device-{name}", client.acknowledged_so_far("device-")
    given = {"site": {"slug": "site"}, "role": {"slug": "switch"}, "device_type": {"slug": "model"}}
    device = create("dcim/devices", name=title, **given)["id"]
    client.acknowledged(title)
    listed = client.get_json("/api/dcim/devices/?ordering=-id&fields=name&limit=1000", **token)["results"]
    client.expect_newest_first([each["name"] for each in listed], title, earlier)

    interfaces = client.get_json(f"/api/dcim/interfaces/?device_id={device}&brief=1", **token)["results"]
    client.expect(len(interfaces) == 2, "a device lacks its interfaces")
    for interface in interfaces:
        assigned = {"assigned_object_type": "dcim.interface", "assigned_object_id": interface["id"]}
        create("ipam/prefixes/1/available-ips", description=f"{interface['name']}-{name}", **assigned)
        client.acknowledged(f"{interface['name']}-{name}")


APPLICATION = Application(
    name="NetBox",
    requirements=["netbox==4.7.3"],
    uses_postgresql=True,
    uses_redis=True,
    settings=SETTINGS,
    files={"netbox_configuration.py": CONFIGURATION},
    wsgi="netbox.wsgi",
    worker=["rqworker"],
    prepare=PREPARE,
    visit=visit,
    stored=(
        "SELECT name FROM dcim_region UNION ALL SELECT name FROM dcim_device "
        "UNION ALL SELECT description FROM ipam_ipaddress"
    ),
    invariants={
        "an address was given twice": "SELECT 1 FROM ipam_ipaddress GROUP BY host(address) HAVING count(*) > 1",
        "a region's path does not continue its parent's": (
            "SELECT 1 FROM dcim_region child JOIN dcim_region parent ON parent.id = child.parent_id "
            "WHERE subpath(child.path, 0, -1) <> parent.path"
        ),
        "a counter is wrong": (
            "SELECT 1 FROM dcim_devicetype WHERE device_count <> (SELECT count(*) FROM dcim_device) "
            "UNION ALL SELECT 1 FROM dcim_device WHERE interface_count <> 2"
        ),
    },
)
