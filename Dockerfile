# Seatrial with compilers for C and C++, and gdb. docs/start/install.md has the command that runs it.
# For a project in another language, pass a Debian image that has its tools: --build-arg BASE=golang:1-bookworm
ARG BASE=debian:bookworm-slim
FROM $BASE

RUN apt-get update \
 && apt-get install --yes --no-install-recommends ca-certificates g++ gcc gdb libc6-dev make python3-venv \
 && rm -rf /var/lib/apt/lists/*

COPY . /usr/src/seatrial
RUN python3 -m venv /opt/seatrial \
 && /opt/seatrial/bin/pip install --no-cache-dir -c /usr/src/seatrial/requirements.lock '/usr/src/seatrial[fast]' \
 && ln -s /opt/seatrial/bin/seatrial /usr/local/bin/ \
 && install -d -m 1777 /home/seatrial /src

# `docker run --user` may name any user, and each needs a home for the cache.
ENV HOME=/home/seatrial
USER 1000:1000
WORKDIR /src
CMD ["seatrial", "doctor"]
