# {{ written_by }} Task workers, which join as temporary learners. Apply this after {{ name }}.yaml has rolled out.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ name }}-{{ worker.name }}
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: {{ worker.name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: {{ worker.name }}}
    spec:
{% include "kubernetes-learner.yaml" with stop_timeout=worker_stop_timeout %}
            - sh
            - -ec
            - |
{% for command in learner_commands %}
              {{ command }}
{% endfor %}
              exec {{ manage }} {{ worker.arguments|shell_command }}
          readinessProbe:
            httpGet: {path: {{ readyz }}, port: {{ node_port }}, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 3
