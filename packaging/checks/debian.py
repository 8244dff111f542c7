"""The Debian package and its systemd service."""

import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

from .support import HERE, IN_NAMESPACES, Client, Skipped, assert_notices, require, run


def check_unit(_: Path, work: Path) -> None:
    require("systemd-analyze")
    unit = work / "tsubame.service"
    unit.write_text((HERE / "debian/tsubame.service").read_text().replace("/usr/bin/tsubame", "/bin/true"))
    run("systemd-analyze", "verify", "--man=no", unit)
    if "--threshold" in run("systemd-analyze", "--help"):
        # The threshold is an exposure score out of 100.
        run("systemd-analyze", "security", "--offline=yes", "--threshold=20", unit)


def check_deb(server: Path, work: Path) -> None:
    require("dh", "dpkg")
    if os.geteuid() != 0 or not IN_NAMESPACES:
        raise Skipped("only root can install a package")
    environment = os.environ | {"TSUBAME_BINARY": str(server), "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    deb = Path(run(HERE.parent / "scripts/package", "deb", work, env=environment).strip())
    run("dpkg-deb", "--extract", deb, work / "files")
    assert_notices(run("zcat", work / "files/usr/share/doc/tsubame/THIRD-PARTY-NOTICES.gz"))
    # Install into an overlay of the host's root, so that all changes are discarded.
    root = work / "root"
    (work / "mnt").mkdir()
    run("mount", "-t", "tmpfs", "tmpfs", work / "mnt")
    for directory in (root, work / "mnt/changes", work / "mnt/work"):
        directory.mkdir()
    layers = f"lowerdir=/,upperdir={work}/mnt/changes,workdir={work}/mnt/work"
    if subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, root], capture_output=True).returncode:
        raise Skipped("overlayfs is unavailable: the package was built but not installed")
    run("mount", "--rbind", "/proc", root / "proc")
    run("mount", "--rbind", "/dev", root / "dev")
    (root / "run").mkdir(exist_ok=True)

    def inside(*argv: str) -> str:
        return run("chroot", root, *argv, env={"PATH": os.environ["PATH"], "DEBIAN_FRONTEND": "noninteractive"})

    shutil.copy(deb, root / "tsubame.deb")
    # Ignore dependencies, which apt would install on a real system. A trigger would index all man
    # pages of the host after each step.
    dpkg = ["dpkg", "--no-triggers"]
    install = [*dpkg, "--force-depends", "--force-confold", "--install", "/tsubame.deb"]
    inside(*install)
    assert inside("stat", "-c", "%U %a", "/etc/tsubame/tsubame.conf").split() == ["tsubame", "640"]
    # Emulate how systemd starts the unit.
    unit = (root / "lib/systemd/system/tsubame.service").read_text()
    command = re.search(r"^ExecStart=(.*)$", unit, re.M)[1].split()
    command += ["--logfile", re.search(r"^# logfile (.*)", (HERE / "tsubame.conf").read_text(), re.M)[1]]
    for kind, parent in (("State", "/var/lib/"), ("Logs", "/var/log/")):
        inside("install", "-d", "-o", "tsubame", parent + re.search(rf"^{kind}Directory=(.*)", unit, re.M)[1])
    notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notified.settimeout(60)
    notified.bind(f"{root}/run/notify")
    os.chmod(root / "run/notify", 0o777)
    service = subprocess.Popen(["chroot", "--userspec=tsubame:tsubame", root, *command],
                               env=os.environ | {"NOTIFY_SOCKET": "/run/notify"}, stdout=subprocess.DEVNULL)
    while b"READY=1" not in notified.recv(4096):
        pass
    client = Client("127.0.0.1")
    assert client.call("SET", "key", "value") == "OK"
    assert client.call("CONFIG", "SET", "maxmemory", "77mb") == "OK" and client.call("CONFIG", "REWRITE") == "OK"
    service.terminate()
    assert service.wait(60) == 0
    assert (root / "var/lib/tsubame/dump.rdb").exists()
    assert "Ready to accept" in (root / "var/log/tsubame/tsubame.log").read_text()

    def has_rewritten_config() -> bool:
        return "maxmemory 77mb" in (root / "etc/tsubame/tsubame.conf").read_text()

    inside(*install)
    assert has_rewritten_config(), "an update has overwritten the configuration"
    inside(*dpkg, "--remove", "tsubame")
    assert has_rewritten_config() and not (root / "usr/bin/tsubame").exists()
    inside(*dpkg, "--purge", "tsubame")
    assert not any((root / parent / "tsubame").exists() for parent in ("etc", "var/lib", "var/log"))
