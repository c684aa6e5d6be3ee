#!/usr/bin/env bash
# Fetch the Kafka clients that tests/server/clients tries and no package manager of the system has: Kafka's own Java clients,
# console tools and Kafka Streams by Maven, kafkajs by npm, franz-go and sarama by Go where that is installed.  They go
# into the cache directory, and Go's modules into Go's own; what is there already is left alone.
set -euo pipefail
cd "$(dirname "$0")/.."
cache="${XDG_CACHE_HOME:-$HOME/.cache}/seatrial"
mkdir -p "$cache"

# A directory under its last name is complete: it is filled under another one first.
for version in 4.3.0 3.9.1; do
  jars="$cache/kafka-java-$version"
  if [ ! -d "$jars" ]; then
    rm -rf "$jars.part"
    mvn -q -B -f tests/server/clients/java/pom.xml "-Dkafka.version=$version" dependency:copy-dependencies "-DoutputDirectory=$jars.part"
    mv "$jars.part" "$jars"
  fi
done

streams="$cache/kafka-streams-4.3.0"
if [ ! -d "$streams" ]; then
  rm -rf "$streams.part"
  mvn -q -B -f tests/server/clients/java/streams/pom.xml -Dkafka.version=4.3.0 dependency:copy-dependencies "-DoutputDirectory=$streams.part"
  mv "$streams.part" "$streams"
fi

packages="$cache/kafkajs-2.2.4"
if [ ! -d "$packages" ]; then
  rm -rf "$packages.part"
  mkdir "$packages.part"
  npm install --silent --no-fund --no-audit --no-save --prefix "$packages.part" \
    kafkajs@2.2.4 kafkajs-snappy@1.1.0 lz4js@0.2.0 @bokuweb/zstd-wasm@0.0.27
  mv "$packages.part" "$packages"
fi

if command -v go >/dev/null; then
  (cd tests/server/clients/go && go mod download)
fi
