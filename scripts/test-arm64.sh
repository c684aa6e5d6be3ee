#!/bin/bash
# Tests disk faults, power failures and exploration on Debian's arm64 kernel, under qemu-system-aarch64.
# It requires a Debian host with qemu-system-arm and cpio. Arguments select checks of tests/arm64/guest.py.
# Each planted bug takes about two minutes of CPU time, and the guest prints nothing meanwhile.
set -euo pipefail
cd "$(dirname "$0")/.."
python=${PYTHON:-.venv/bin/python}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/seatrial/arm64-$(cat "$0" pyproject.toml requirements.lock | sha256sum | cut -c1-16)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

archive() { (cd "$1" && find . | cpio --quiet -o -H newc); }

if [ ! -e "$cache/base.cpio" ]; then
  mkdir -p "$cache" "$work"/{lists,archives}/partial "$work/base"
  touch "$work/status"
  apt=(-qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Debug::NoLocking=1 -o "Dir::Cache=$work"
    -o "Dir::Cache::archives=$work/archives" -o "Dir::State::lists=$work/lists" -o "Dir::State::status=$work/status")
  printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success > "$work/apt.conf"
  apt-get "${apt[@]}" -c "$work/apt.conf" update
  apt-get "${apt[@]}" install --yes --download-only --no-install-recommends python3 libstdc++6 busybox-static
  for package in "$work"/archives/*.deb; do dpkg-deb --extract "$package" "$work/base"; done
  kernel=$(apt-cache "${apt[@]}" depends linux-image-cloud-arm64 | awk '/Depends: linux-image/ { print $2 }')
  (cd "$work" && apt-get "${apt[@]}" download "$kernel")
  dpkg-deb --fsys-tarfile "$work"/linux-image*.deb | tar -xO --wildcards './boot/vmlinuz-*' > "$cache/kernel"
  version=$(readlink "$work/base/usr/bin/python3")
  # pip evaluates the markers of requirements for the host, even with --platform.
  "$python" - > "$work/requirements.txt" <<'PYTHON'
import tomllib
from packaging.requirements import Requirement

with open("pyproject.toml", "rb") as file:
    requirements = map(Requirement, tomllib.load(file)["project"]["dependencies"])
for requirement in requirements:
    if requirement.marker is None or requirement.marker.evaluate({"platform_machine": "aarch64"}):
        print(f"{requirement.name}{requirement.specifier}")
PYTHON
  "$python" -m pip install --quiet --disable-pip-version-check --only-binary :all: --python-version "${version#python}" \
    --platform manylinux2014_aarch64 --platform manylinux_2_28_aarch64 -c requirements.lock -r "$work/requirements.txt" \
    --target "$work/base/usr/lib/python3/dist-packages"
  rm -rf "$work/base/usr/share"
  # The guest compiles slowly. This helps if the host has the same version of Python.
  "$python" -m compileall -qq --invalidation-mode unchecked-hash "$work/base/usr/lib/$version" || true
  archive "$work/base" > "$cache/new.cpio"
  mv "$cache/new.cpio" "$cache/base.cpio"
fi

packages=$work/top/usr/lib/python3/dist-packages
mkdir -p "$packages" "$work"/top/{proc,dev,tmp,tests/harness}
cp -a src/seatrial "$packages"
cp -a tests/arm64 "$work/top/tests"
cp -a tests/harness/explore "$work/top/tests/harness"
"$python" -m compileall -qq "$packages"
cat > "$work/top/init" <<INIT
#!/bin/busybox sh
export PATH=/usr/bin:/bin HOME=/tmp
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t devtmpfs dev /dev; mount -t tmpfs tmp /tmp; ip link set lo up
cd /tmp && python3 -u /tests/arm64/guest.py $* && echo "arm64: all checks passed"
poweroff -f
INIT
chmod +x "$work/top/init"
mkdir "$work/top/bin"
[ -z "$(cpio --quiet -t usr/bin/busybox < "$cache/base.cpio")" ] || ln -s /usr/bin/busybox "$work/top/bin"
{ cat "$cache/base.cpio"; archive "$work/top"; } > "$work/initrd"
# With -icount, the guest's clock counts instructions, so its deadlines do not depend on the speed or load of the host.
timeout --foreground 4h qemu-system-aarch64 -M virt -cpu cortex-a53 -m 2G -nographic -nic none -no-reboot \
  -icount shift=0,sleep=off \
  -kernel "$cache/kernel" -initrd "$work/initrd" -append 'quiet panic=-1 mitigations=off' < /dev/null | tee "$work/log"
grep -q "arm64: all checks passed" "$work/log"
