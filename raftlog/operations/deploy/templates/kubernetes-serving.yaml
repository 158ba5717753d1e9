          ports:
            - {name: http, containerPort: {{ web_port }}}
            - {name: raft, containerPort: {{ node_port }}}
          # Allows a day, because a restart would not shorten a migration, a snapshot or the wait for `raft add`.
          startupProbe:
            tcpSocket: {port: http}
            periodSeconds: 1
            failureThreshold: 86400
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
