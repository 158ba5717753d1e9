# {{ written_by }} Further web pods, which join as temporary learners. Apply this after {{ name }}.yaml has rolled out.
# It sets no `replicas`, so that applying it again does not undo `kubectl scale` or an autoscaler.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ name }}-web
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: web}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: web, serves-site: "true"}
    spec:
{% include "kubernetes-learner.yaml" %}
            - sh
            - -ec
            - |
{% for command in learner_commands %}
              {{ command }}
{% endfor %}
              exec {{ web_command }}
{% include "kubernetes-serving.yaml" %}
