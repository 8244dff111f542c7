# A replication group of three members. See docs/docker.md.
name: tsubame-group
x-member: &member
  image: tsubame:0.1.0
  environment:
    REDISCLI_AUTH: ${TSUBAME_PASSWORD:?set TSUBAME_PASSWORD to a long password}
  entrypoint:
    - tsubame
    - --group-name=mymaster
    - --group-members=member-1:6379,member-2:6379,member-3:6379
    - --cluster-bus-secret=${TSUBAME_BUS_SECRET:?set TSUBAME_BUS_SECRET to another long password}
    - --requirepass=${TSUBAME_PASSWORD}
    - --cluster-node-timeout=5000
    # With these, the group also continues by itself after a power loss.
    - --appendonly=yes
    - --appendfsync=always
  user: "999:999"
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 1m
services:
  member-1:
    <<: *member
    command: [--cluster-announce-hostname=member-1]
    volumes: ["data-1:/data"]
  member-2:
    <<: *member
    command: [--cluster-announce-hostname=member-2]
    volumes: ["data-2:/data"]
  member-3:
    <<: *member
    command: [--cluster-announce-hostname=member-3]
    volumes: ["data-3:/data"]
volumes:
  data-1:
  data-2:
  data-3:
