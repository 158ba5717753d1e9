# {{ written_by }} With this patch, the pods have their volumes but run no node, as `raft restore` requires.
# Patch only a local copy, as the guide does. A running StatefulSet would keep it as a revision for `rollout undo`.
spec:
  template:
    metadata:
      labels: {serves-site: null}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: site
          command: [sleep, infinity]
          args: null
          startupProbe: null
          readinessProbe: null
          livenessProbe: null
          lifecycle: null
{% if media_root %}
          # A restore needs no uploads, and their claim may not exist yet.
          volumeMounts: [{mountPath: {{ media_root|json }}, $patch: delete}]
      volumes: [{name: media, $patch: delete}]
{% endif %}
