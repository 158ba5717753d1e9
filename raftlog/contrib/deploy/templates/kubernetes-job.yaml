# {{ written_by }} Runs one command on a temporary learner. Put yours in the last line, and use `kubectl create -f`.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: {{ name }}-job-
  labels: {app.kubernetes.io/name: {{ name|json }}}
spec:
  # Raise this only if it is safe to run the command again after it has failed halfway.
  backoffLimit: 0
  # Without a majority, the Job would otherwise wait for ever. Allow for your command and for copying the database.
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ name|json }}, app.kubernetes.io/component: job}
    spec:
      restartPolicy: Never
{% include "kubernetes-learner.yaml" with is_job=True %}
            - sh
            - -ec
            - |
              exec {{ manage }} showmigrations
