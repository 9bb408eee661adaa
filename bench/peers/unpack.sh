#!/usr/bin/env bash
# Unpack Debian's etcd, nginx, sqlite3 or PostgreSQL into a directory, with the libraries that this machine lacks.
# Installing the packages would need root and start their daemons. apt checks each against the signed index's hash.
set -euo pipefail
program=$1 target=$2
command -v apt-get >/dev/null || { echo "$0: apt-get is missing; this target needs Debian" >&2; exit 1; }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
chmod 755 "$scratch"  # apt downloads as an unprivileged user
mkdir -p "$scratch/lists/partial" "$scratch/cache/archives/partial"
private=(-o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch/cache" -o Debug::NoLocking=true)
apt-get "${private[@]}" -qq update

case $program in
    etcd) packages=(etcd-server) ;;
    nginx) packages=(nginx) ;;
    sqlite3) packages=(sqlite3) ;;
    postgresql)
        server=$(apt-cache "${private[@]}" depends postgresql | grep -oE 'postgresql-[0-9]+$')
        packages=("$server" "${server/-/-client-}") ;;
    *) echo "usage: $0 etcd|nginx|sqlite3|postgresql DIRECTORY" >&2; exit 2 ;;
esac
apt-get "${private[@]}" -qq install --download-only --reinstall --no-install-recommends "${packages[@]}"

rm -rf "$target"
mkdir -p "$target"
for package in "$scratch"/cache/archives/*.deb; do
    dpkg-deb --extract "$package" "$target"
done
