          ports:
            - {name: http, containerPort: {{ web_port }}}
            - {name: raft, containerPort: {{ node_port }}}
          # A release that cannot serve this page never becomes ready, so its rollout stops at the first pod.
          # Allows a day, because a restart would not shorten a migration, a snapshot or the wait for `raft add`.
          startupProbe:
            httpGet:
              path: {{ check_path|json }}
              port: http
              httpHeaders:
{% for header, value in check_headers.items %}
                - {name: {{ header|json }}, value: {{ value|json }}}
{% endfor %}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 43200
          # Tolerates an election, during which this probe fails in all pods and requests merely wait.
          readinessProbe:
            httpGet: {path: {{ readyz }}, port: raft, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          livenessProbe:
            httpGet: {path: {{ livez }}, port: raft, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Keep serving until the proxies have learned that this pod is terminating.
          lifecycle:
            preStop:
              sleep: {seconds: {{ routing_delay }}}
