#!/usr/bin/env bash
# Run a command as on a fresh machine: with an empty cache, and without any optional program on the PATH.
# Several commands of the same user share the cache that NEW_USER_CACHE names.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
optional='^(etcd.*|redis-.*|nats-.*|java.*|mvn.*|go|gofmt|node|nodejs|npm|npx|chromium.*|cargo|skopeo|docker.*|kcat|kafkacat|psql|pg_.*)$'

mkdir "$place/bin" "$place/cache"
ln -s "$(python3 -c 'import sys; print(sys.executable)')" "$place/bin/python3"
find /usr/bin/ /bin/ /usr/sbin/ -maxdepth 1 ! -type d |
  awk -F/ -v optional="$optional" '$NF !~ optional && $NF != "python3" && !seen[$NF]++' |
  xargs -d '\n' ln -s -t "$place/bin"
# The interpreter is named by its real path, because a virtual environment keeps a link to it.
env -u JAVA_HOME -u PYTHONUNBUFFERED PATH="$place/bin" XDG_CACHE_HOME="${NEW_USER_CACHE:-$place/cache}" \
  PYTHON="${PYTHON:-$(readlink "$place/bin/python3")}" "$@"
