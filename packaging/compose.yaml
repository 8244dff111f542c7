# One server with a password and an append-only file. See docs/docker.md.
name: tsubame
services:
  tsubame:
    image: tsubame:0.1.0
    build: ..
    command:
      - --appendonly=yes
      - --requirepass=${TSUBAME_PASSWORD:?set TSUBAME_PASSWORD to a long password}
    environment:
      # With the password, the health check also fails while the data is loading.
      REDISCLI_AUTH: ${TSUBAME_PASSWORD}
    ports:
      - 127.0.0.1:6379:6379
    volumes:
      - data:/data
    user: "999:999"
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped
    # The server saves a snapshot before it exits.
    stop_grace_period: 1m
volumes:
  data:
