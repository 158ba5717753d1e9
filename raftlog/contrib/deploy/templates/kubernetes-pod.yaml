{% comment %}What any pod with a node needs. It ends in the container's `env`, which the including template continues.
{% endcomment %}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ stop_timeout }}
      securityContext:
        runAsNonRoot: true
        runAsUser: {{ user }}
        runAsGroup: {{ user }}
        fsGroup: {{ user }}
        # Otherwise, each start would change the permissions of every file in the volume.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: site
          image: {{ image|json }}
{% if is_temporary %}
          command: {{ manage_arguments|json }}
{% else %}
          # Makes the node's certificate, and runs the management command in `args`.
          command:
            - sh
            - -ec
            - |
{% for command in entry_commands %}
              {{ command }}
{% endfor %}
              exec {{ manage }} "$@"
            - sh
{% endif %}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # Adjust these to your site. A CPU limit would pause the node's heartbeats whenever the site is busy.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: {{ memory_limit }}}
          volumeMounts:
            - {name: data, mountPath: {{ volume_path }}}
            - {name: tmp, mountPath: /tmp}
{% if media_root %}
            - {name: media, mountPath: {{ media_root|json }}}
{% endif %}
          envFrom:
            - secretRef: {name: {{ name|json }}}
          env:
            - {name: PYTHONUNBUFFERED, value: "1"}
            - {name: RAFTLOG_BIND, value: ":{{ node_port }}"}
{% if not is_job and not worker %}
            - {name: RAFTLOG_WEB_SERVER, value: "127.0.0.1:{{ web_port }}"}
{% endif %}
            # The initial members. Leave them as they are when you add voters.
            - {name: RAFTLOG_MEMBERS, value: {{ members|json }}}
