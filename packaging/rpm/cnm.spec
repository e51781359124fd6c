# The RPM package, from the files that scripts/dist has put into the directory cnm_tree.

# Make the build reproducible.
%global _buildhost cnm
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global source_date_epoch_from_changelog 0
%global _binary_payload w6.gzdio
# The binaries are static and stripped, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: cnm
Version: %{cnm_version}
Release: 1
Summary: Manages container networks like docker network
License: MIT OR Apache-2.0
AutoReqProv: no
# RPM cannot divert the files of other packages.
Provides: containernetworking-plugins
Conflicts: containernetworking-plugins
Conflicts: podman-plugins

%description
Bridge, macvlan, ipvlan and overlay networks for podman, Docker, containerd,
Kubernetes and nerdctl: CNI plugins, network drivers for podman 5 and Docker,
the command cnm with the commands of `docker network`, and overlay-agent,
which connects the networks of several hosts.

%install
cp -a "%{cnm_tree}/." "%{buildroot}"

%pre
# The package would overwrite the files of `cnm install /usr/libexec/cni`, and each removal would damage the other
# installation.
if test "$1" = 1 && grep -qs '"/usr/libexec/cni/' /usr/local/share/cnm/installed.json; then
    echo "error: 'cnm install' has put plugins into /usr/libexec/cni. Delete its files with 'cnm uninstall --root /', which keeps networks and containers, and install the package again." >&2
    exit 1
fi
%include %{cnm_check}
check_upgrade || exit 1

%post
if test "$1" = 1 && command -v systemctl >/dev/null; then
    # Enable overlay-agent only if its configuration exists: `cnm cluster` writes it, and a removal keeps it.
    systemctl --quiet enable cnm-overlay.socket cnm-repair.service || :
    test ! -e /etc/overlay-agent.toml || systemctl --quiet enable overlay-agent.service || :
fi
# Daemons of an earlier installation may still run.
if test "$1" -gt 1 || test -e /run/cnm.lock; then
    /usr/bin/cnm upgrade || :
fi
if test -d /run/systemd/system; then
    for unit in overlay-agent.service cnm-overlay.socket cnm-repair.service; do
        ! systemctl --quiet is-enabled $unit || systemctl start $unit || :
    done
fi
for file in /usr/local/bin/cnm /usr/local/bin/overlay-agent /usr/local/lib/systemd/system/overlay-agent.service /opt/cni/bin/vxlan-overlay; do
    test ! -e $file || echo "warning: $file is from another cnm installation, and is used instead of this package; see /usr/share/doc/cnm/docs/install.md" >&2
done

%preun
if test "$1" = 0; then
    # Leave the units alone if they belong to another installation in /usr/local.
    if command -v systemctl >/dev/null && test ! -e /usr/local/lib/systemd/system/overlay-agent.service; then
        test ! -d /run/systemd/system || systemctl stop cnm-repair.service overlay-agent.service cnm-overlay.socket || :
        systemctl --quiet disable cnm-repair.service overlay-agent.service cnm-overlay.socket || :
    fi
    /usr/bin/cnm uninstall --restore-plugins --bin-dir /usr/bin || echo "warning: cannot switch running containers to other CNI plugins; restart all containers that cnm has connected" >&2
    test ! -e /etc/overlay-agent.toml || echo "/etc/overlay-agent.toml was kept; it contains the cluster's key"
fi

%postun
test ! -d /run/systemd/system || systemctl daemon-reload || :

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/systemd/system/*
/usr/libexec/cni
/usr/libexec/netavark
/usr/share/bash-completion
/usr/share/fish
/usr/share/zsh
%doc /usr/share/doc/cnm
%doc /usr/share/man/man1/*
