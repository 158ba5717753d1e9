"""Stands in for CoreDNS, by giving dnsmasq the names that Kubernetes publishes for the pods of headless Services.

Arguments: dnsmasq's hosts file and its process ID. The API is read through `kubectl proxy`.
"""

import json
import os
import signal
import sys
import time
import urllib.request
from pathlib import Path

SLICES = "http://127.0.0.1:8001/apis/discovery.k8s.io/v1/endpointslices?labelSelector=service.kubernetes.io/headless"


def host_lines():
    with urllib.request.urlopen(SLICES) as response:
        slices = json.load(response)["items"]
    for each in slices:
        metadata = each["metadata"]
        service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
        for endpoint in each["endpoints"] or ():
            if endpoint["conditions"]["ready"]:
                address = endpoint["addresses"][0]
                yield f"{address} {endpoint.get('hostname', address.replace('.', '-'))}.{service} {service}\n"


def main(path, pid):
    while True:
        time.sleep(0.5)
        try:
            text = "".join(host_lines())
        except OSError as error:
            print(error, flush=True)
            continue
        if text != path.read_text():
            path.write_text(text)
            os.kill(pid, signal.SIGHUP)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
