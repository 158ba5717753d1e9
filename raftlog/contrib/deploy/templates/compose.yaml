# {{ written_by }} It needs Docker Compose 2.30 or newer.
name: {{ name|json }}

x-image: &image {{ image|json }}

x-restricted: &restricted
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  PYTHONUNBUFFERED: "1"
  RAFTLOG_BIND: ":{{ node_port }}"
  RAFTLOG_WEB_SERVER: "127.0.0.1:{{ web_port }}"
  RAFTLOG_MEMBERS: {{ members|json }}

x-host: &host
  <<: *restricted
  image: *image
  user: "{{ user }}:{{ user }}"
  init: true
  mem_limit: {{ memory_limit|cut:"i" }}
  env_file: [{path: {{ name }}.env, format: raw}]
  # Makes the node's certificate, and runs the management command in `command`.
  entrypoint:
    - sh
    - -ec
    - |
{% for command in entry_commands %}
      {{ command }}
{% endfor %}
      exec {{ manage }} "$$@"
    - sh
  command:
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
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - |
        import http.client, ssl
        site = http.client.HTTPConnection("127.0.0.1", {{ web_port }})
        site.request("GET", {{ check_path|compose_string }}, headers={{ check_headers|json }})
        node = http.client.HTTPSConnection("127.0.0.1", {{ node_port }}, context=ssl._create_unverified_context())
        node.request("GET", "{{ readyz }}")
        raise SystemExit(site.getresponse().status >= 400 or node.getresponse().status != 200)
    interval: 5s
    start_period: 10m
  restart: unless-stopped
  stop_grace_period: {{ stop_timeout }}s
  depends_on:
    chown: {condition: service_completed_successfully}

# Each /tmp is a volume. A tmpfs would count against mem_limit, and can get a whole backup or a large upload.
services:
{% for host in hosts %}
  {{ host.node_id }}:
    <<: *host
    environment:
      <<: *environment
      RAFTLOG_NODE_ID: {{ host.node_id }}
      RAFTLOG_ADDRESS: wss://{{ host.address }}:{{ node_port }}
    volumes:
      - "data-{{ forloop.counter0 }}:{{ volume_path }}:nocopy"
      - "tmp-{{ forloop.counter0 }}:/tmp:nocopy"
{% if media_root %}
      - {type: volume, source: media, target: {{ media_root|compose_string }}, volume: {nocopy: true}}
{% endif %}

{% endfor %}
{% for worker in task_workers %}
  # A task worker, which joins as a temporary learner.
  {{ name }}-{{ worker.name }}:
    <<: *host
    environment:
      PYTHONUNBUFFERED: "1"
      RAFTLOG_BIND: ":{{ node_port }}"
      RAFTLOG_MEMBERS: {{ members|json }}
    entrypoint: {{ manage_arguments|json }}
    command:
      - raft
      - run
      - --temporary
      - --
      - sh
      - -ec
      - |
{% for command in learner_commands %}
        {{ command }}
{% endfor %}
        exec {{ manage }} {{ worker.arguments|shell_command }}
    healthcheck: {disable: true}
    stop_grace_period: {{ worker_stop_timeout }}s
    depends_on:
      {{ hosts.0.node_id }}: {condition: service_healthy}
    volumes:
      - "data-{{ worker.name }}:{{ volume_path }}:nocopy"
      - "tmp-{{ worker.name }}:/tmp:nocopy"
{% if media_root %}
      - {type: volume, source: media, target: {{ media_root|compose_string }}, volume: {nocopy: true}}
{% endif %}

{% endfor %}
  # A new volume belongs to root. This service gives the volumes to the site's user, and exits.
  chown:
    <<: *restricted
    image: *image
    user: root
    cap_add: [CHOWN]
    network_mode: none
    entrypoint: [sh, -c, "chown {{ user }}:{{ user }} /volumes/*"]
    volumes:
{% for host in hosts %}
      - data-{{ forloop.counter0 }}:/volumes/{{ forloop.counter0 }}
      - tmp-{{ forloop.counter0 }}:/volumes/tmp-{{ forloop.counter0 }}
{% endfor %}
{% for worker in task_workers %}
      - data-{{ worker.name }}:/volumes/{{ worker.name }}
      - tmp-{{ worker.name }}:/volumes/tmp-{{ worker.name }}
{% endfor %}
{% if media_root %}
      - media:/volumes/media
{% endif %}

  balancer:
    <<: *restricted
    image: haproxy:3.2
    ports: ["{{ public_port }}:80"{% if certificate %}, "443:443"{% endif %}]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
{% if certificate %}
    secrets: [certificate]
{% endif %}
    restart: unless-stopped

volumes:
{% for host in hosts %}
  data-{{ forloop.counter0 }}: {}
  tmp-{{ forloop.counter0 }}: {}
{% endfor %}
{% for worker in task_workers %}
  data-{{ worker.name }}: {}
  tmp-{{ worker.name }}: {}
{% endfor %}
{% if media_root %}
  media: {}
{% endif %}
{% if certificate %}

secrets:
  certificate: {file: {{ certificate_file|compose_string }}}
{% endif %}
