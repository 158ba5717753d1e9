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
# A node's port serves the whole site too, without your Ingress. Only nodes and Prometheus may connect to it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ name|json }}
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: {{ name|json }}}
  policyTypes: [Ingress]
  ingress:
    # Add a `from` to admit only your Ingress controller.
    - ports: [{port: {{ web_port }}}]
    - ports: [{port: {{ node_port }}}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ name|json }}}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
          podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
---
{% if media_root %}
# The uploads, which all pods share. Set a `storageClassName` that supports ReadWriteMany, and back this volume up.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ name }}-media
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: {{ volume_size }}}
---
{% endif %}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ name|json }}
  labels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: voter}
spec:
  # Run `raft add` after you raise this number, and `raft remove` before you lower it. Never autoscale voters.
  replicas: {{ hosts|length }}
  serviceName: {{ name }}-nodes
  # By default, the second pod would wait until the first is ready, which needs the second.
  podManagementPolicy: Parallel
  # A restore deletes this StatefulSet, and needs its volumes to stay.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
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
{% if media_root %}
        - {name: media, persistentVolumeClaim: {claimName: {{ name }}-media}}
{% endif %}
{% include "kubernetes-pod.yaml" %}
            - name: RAFTLOG_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: RAFTLOG_ADDRESS, value: "wss://$(RAFTLOG_NODE_ID).{{ name }}-nodes:{{ node_port }}"}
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
