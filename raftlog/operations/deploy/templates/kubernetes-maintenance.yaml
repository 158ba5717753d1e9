# {{ written_by }} With this patch, the pods have their volumes but run no node, as `raft restore` requires.
# Scale the StatefulSet to 0 before you patch it, and again before you undo the patch by applying {{ name }}.yaml.
spec:
  template:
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
