# {{ written_by }} It needs Kubernetes 1.30 or newer, and a Secret called {{ name }} with the site's environment variables.

# The site. Point your Ingress or Gateway at this Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ name|json }}
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  selector: {app.kubernetes.io/name: {{ name|json }}, serves-site: "true"}
  ports:
    - {name: http, port: 80, targetPort: http}
---
# Gives each voter a DNS name. Do not expose this Service.
apiVersion: v1
kind: Service
metadata:
  name: {{ name }}-nodes
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  clusterIP: None
  # No pod is ready until the nodes have found each other and elected a leader.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
  ports:
    - {name: raft, port: {{ node_port }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ name|json }}
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ name|json }}
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  # Run `raft add` after you raise this number, and `raft remove` before you lower it. Never autoscale voters.
  replicas: {{ hosts|length }}
  serviceName: {{ name }}-nodes
  # By default, the second pod would wait until the first is ready, which needs the second.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter, serves-site: "true"}
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
      volumes:
        - {name: tmp, emptyDir: {}}
{% include "kubernetes-pod.yaml" %}
            - name: RAFTLOG_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: RAFTLOG_ADDRESS, value: "wss://$(RAFTLOG_NODE_ID).{{ name }}-nodes:{{ node_port }}"}
            # Changes with the image, and with anything else in this template.
            - name: RELEASE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['controller-revision-hash']"}}
          args:
            - raft
            - run
            - --
            - sh
            - -ec
            - |
{% for command in migrate_commands %}
              {{ command }}
{% endfor %}
              exec {{ web_command }}
{% include "kubernetes-serving.yaml" %}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ volume_size }}}
