#!/bin/sh
# Completes a root file system that has /usr/bin/tsubame. The Dockerfile and `scripts/package oci`
# both run this.
#
# usage: install.sh ROOT
set -eu
bin=$1/usr/local/bin
install -D -m 755 "${0%/*}/docker-entrypoint.sh" "$bin/docker-entrypoint.sh"
for name in tsubame redis-server valkey-server; do
  ln -s docker-entrypoint.sh "$bin/$name"
done
for name in server check-aof check-rdb; do
  ln -sf tsubame "$1/usr/bin/redis-$name"
  ln -sf tsubame "$1/usr/bin/valkey-$name"
done
ln -s ../../bin/redis-cli "$bin/redis-cli"
ln -s ../../bin/redis-cli "$bin/valkey-cli"
# A new volume inherits this mode, so that it works with any --user.
install -d -m 1777 "$1/data"
