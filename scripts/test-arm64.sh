#!/bin/bash
# Runs checks on Debian's arm64 kernel, under qemu-system-aarch64:
#
#   scripts/test-arm64.sh [--new] CHECK...             the checks of tests/arm64/guest.py
#   scripts/test-arm64.sh [--new] pytest ARGUMENT...   tests of the engine
#   scripts/test-arm64.sh [--new] sh -c COMMAND        anything else
#
# The guest has a Cortex-A53 and the stable kernel. With --new it is closer to Apple silicon: the CPU has atomic
# instructions and pointer authentication, and the kernel comes from the backports and has pages of 16 KiB.
#
# It requires a Debian host with qemu-system-arm, gcc-aarch64-linux-gnu, libc6-dev-arm64-cross, cpio and xz. Checks of
# Go programs also need Go. The guest is some twenty times slower than the host, and may print nothing for minutes.
set -euo pipefail
cd "$(dirname "$0")/.."
python=${PYTHON:-.venv/bin/python}
cpu=cortex-a53 kernel=linux-image-cloud-arm64
if [ "${1:-}" = --new ]; then
  cpu=max,pauth-impdef=on,sve=off,sme=off kernel=linux-image-arm64-16k
  shift
fi
programs=(python3 libstdc++6 busybox-static gcc libc6-dev gdb)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/seatrial/arm64
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

archive() { (cd "$1" && find . | cpio --quiet -o -H newc -R 0:0); }

# pip evaluates the markers of requirements for the host, even with --platform.
"$python" - > "$work/requirements.txt" <<'PYTHON'
import tomllib
from packaging.requirements import Requirement

with open("pyproject.toml", "rb") as file:
    requirements = map(Requirement, tomllib.load(file)["project"]["dependencies"])
for requirement in requirements:
    if requirement.marker is None or requirement.marker.evaluate({"platform_machine": "aarch64"}):
        print(f"{requirement.name}{requirement.specifier}")
print("hypothesis", "pytest", "pytest-timeout", sep="\n")
PYTHON
base=$cache/$(cat "$work/requirements.txt" requirements.lock - <<< "${programs[*]}" | sha256sum | cut -c1-16).cpio
pip=("$python" -m pip --quiet --disable-pip-version-check)
for_guest=(--only-binary :all: --platform manylinux2014_aarch64 --platform manylinux_2_17_aarch64
  --platform manylinux_2_28_aarch64)
apt=(-qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Debug::NoLocking=1 -o "Dir::Cache=$work"
  -o "Dir::Cache::archives=$work/archives" -o "Dir::State::lists=$work/lists" -o "Dir::State::status=$work/status"
  -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=- -o "APT::Sandbox::User=$(id -un)")

overlay=$cache/$kernel-overlay.ko  # `stress` needs this module. It is stored after the kernel.
if [ ! -e "$base" ] || [ ! -e "$overlay" ]; then
  mkdir -p "$cache" "$work"/{lists,archives}/partial "$work/base"
  touch "$work/status"
  release=$(. /etc/os-release && echo "$VERSION_CODENAME")
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $release" | sed -n 1p)
  printf "deb $mirror %s main\n" "$release" "$release-backports" > "$work/sources.list"
  printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success > "$work/apt.conf"
  apt-get "${apt[@]}" -c "$work/apt.conf" update
fi

if [ ! -e "$overlay" ]; then
  package=$(apt-cache "${apt[@]}" depends "$kernel" | awk '/Depends: linux-image/ { print $2 }')
  (cd "$work" && apt-get "${apt[@]}" download "$package")
  dpkg-deb --fsys-tarfile "$work"/linux-image*.deb |
    tar -x -C "$work" --transform 's|.*/||' --wildcards './boot/vmlinuz-*' '*/overlay.ko*'
  mv "$work"/vmlinuz-* "$cache/$kernel"
  xz --decompress --force --stdout "$work"/overlay.ko* > "$cache/new"  # This copies a file that is not compressed.
  mv "$cache/new" "$overlay"
fi

if [ ! -e "$base" ]; then
  apt-get "${apt[@]}" install --yes --download-only --no-install-recommends "${programs[@]}"
  for package in "$work"/archives/*.deb; do dpkg-deb --extract "$package" "$work/base"; done
  version=$(readlink "$work/base/usr/bin/python3")
  "${pip[@]}" install "${for_guest[@]}" --python-version "${version#python}" --no-compile -c requirements.lock \
    -r "$work/requirements.txt" --target "$work/base/usr/lib/python3/dist-packages"
  find "$work/base/usr/share" -mindepth 1 -maxdepth 1 ! -name gdb -exec rm -rf {} +
  rm -rf "$work/base"/usr/bin/*lto-dump* "$work/base"/usr/lib/gcc/*/*/lto1 "$work/base"/usr/lib/*/{gconv,perl*}
  ln -s gcc "$work/base/usr/bin/cc"
  # The guest compiles slowly. This helps if the host has the same version of Python.
  "$python" -m compileall -qq -x /tests/ --invalidation-mode unchecked-hash "$work/base"/usr/lib/python3* || true
  rm -f "$cache"/*.cpio
  archive "$work/base" > "$cache/new"
  mv "$cache/new" "$base"
fi

# The guest gets the wheel for arm64, with its engine.
packages=$work/top/usr/lib/python3/dist-packages
mkdir -p "$packages" "$work"/top/{proc,sys,dev,tmp,etc,bin,usr/bin,project}
SEATRIAL_ENGINE_CC=aarch64-linux-gnu-gcc "${pip[@]}" wheel --no-deps -w "$work/wheel" .
"${pip[@]}" install "${for_guest[@]}" --no-deps --no-compile --target "$packages" "$work"/wheel/*.whl
"$python" -m compileall -qq --invalidation-mode unchecked-hash "$packages"
sed '1s|.*|#!/usr/bin/python3|' "$packages/bin/seatrial" > "$work/top/usr/bin/seatrial"
cp "$overlay" "$work/top/overlay.ko"
cp -a --parents pyproject.toml README.md examples/{raft,flaky} tests/{.,harness}/*.py tests/{arm64,engine} \
  tests/harness/{explore,environments/exact} "$work/top/project"
if command -v go > /dev/null && [[ $* = *test_arm64* ]]; then
  for name in conformance races stuck; do
    GOARCH=arm64 CGO_ENABLED=0 go build -o "$work/top/project/go/$name" "tests/engine/programs/$name.go"
  done
fi
if [[ $* = *stress-go* ]]; then
  GOARCH=arm64 CGO_ENABLED=0 go test -c -o "$work/top/project/go/commit_test" tests/arm64/commit_test.go
fi
case ${1:-} in
  pytest) command=(python3 -u -m "$@") ;;
  sh) command=("$@") ;;
  *) command=(python3 -u tests/arm64/guest.py "$@") ;;
esac
echo 'root:x:0:0::/tmp:/bin/sh' > "$work/top/etc/passwd"
echo '127.0.0.1 localhost' > "$work/top/etc/hosts"
cat > "$work/top/init" <<INIT
#!/bin/busybox sh
export PATH=/usr/bin:/bin HOME=/root TERM=dumb
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs tmp /tmp
mkdir -p /root /dev/shm; ln -s /proc/self/fd /dev/fd; ulimit -n 65536; ip link set lo up; insmod /overlay.ko
cd /project && ${command[*]@Q} && echo "arm64: all checks passed"
poweroff -f
INIT
chmod +x "$work/top/init" "$work/top/usr/bin/seatrial"
[ -z "$(cpio --quiet -t usr/bin/busybox < "$base")" ] || ln -s /usr/bin/busybox "$work/top/bin"
{ cat "$base"; archive "$work/top"; } > "$work/initrd"
# With -icount, the guest's clock counts instructions, so its deadlines do not depend on the speed or load of the host.
timeout --foreground 4h qemu-system-aarch64 -M virt -cpu "$cpu" -m 4G -nographic -nic none -no-reboot \
  -icount shift=0,sleep=off \
  -kernel "$cache/$kernel" -initrd "$work/initrd" -append 'quiet panic=-1 mitigations=off' < /dev/null | tee "$work/log"
grep -q "arm64: all checks passed" "$work/log"
