# The demo site on three nodes behind HAProxy, at http://127.0.0.1:8000/. It has DEBUG on and a public SECRET_KEY.
#
#   docker compose -f demo_site/compose.yaml up --build
#   docker compose -f demo_site/compose.yaml exec a python manage.py raft status
#   docker compose -f demo_site/compose.yaml kill b
name: raftlog-demo

x-members: &members
  RAFTLOG_MEMBERS: a=ws://a:8000,b=ws://b:8000,c=ws://c:8000

x-node: &node
  build: {context: .., dockerfile: demo_site/Dockerfile}
  stop_grace_period: 30s

services:
  a:
    <<: *node
    environment: {<<: *members, RAFTLOG_NODE_ID: a}
    volumes: ["data-a:/data"]
  b:
    <<: *node
    environment: {<<: *members, RAFTLOG_NODE_ID: b}
    volumes: ["data-b:/data"]
  c:
    <<: *node
    environment: {<<: *members, RAFTLOG_NODE_ID: c}
    volumes: ["data-c:/data"]

  # Runs once. It shares a's volume, and so its database and the socket of its node.
  migrate:
    <<: *node
    command: [migrate]
    environment: {<<: *members, RAFTLOG_NODE_ID: a}
    volumes: ["data-a:/data"]
    depends_on: {a: {condition: service_healthy}}

  balancer:
    image: haproxy:3.2
    ports: ["127.0.0.1:8000:8000"]
    configs: [{source: haproxy, target: /usr/local/etc/haproxy/haproxy.cfg}]
    depends_on: {migrate: {condition: service_completed_successfully}}

configs:
  haproxy:
    content: |
      resolvers docker
          parse-resolv-conf
          hold valid 1s

      defaults
          mode http
          timeout connect 1s
          timeout client 60s
          timeout server 60s
          timeout tunnel 1h
          option http-server-close
          http-reuse never
          retry-on conn-failure 503
          option redispatch 1

      listen site
          bind :8000
          balance roundrobin
          http-request deny deny_status 404 if { path_beg /raft/peer/ /raft/client/ /raft/page/ /raft/healthz /raft/livez /raft/readyz /raft/metrics }
          http-request wait-for-body time 10s
          option httpchk GET /raft/readyz
          default-server check inter 1s fall 2 resolvers docker init-addr libc,none
          server a a:8000
          server b b:8000
          server c c:8000

volumes: {data-a: {}, data-b: {}, data-c: {}}
