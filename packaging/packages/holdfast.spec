# Packs what is in %{staged}; the same files on the same day give the same bytes.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: holdfast
Version: %{release_version}
Release: 1
Summary: Virtual IP and load balancer for bare-metal Kubernetes
License: Apache-2.0
Requires: nftables
AutoReqProv: no

%description
Holdfast serves the control plane and Services of type LoadBalancer.
One daemon runs on each control-plane host, under systemd. The daemons elect a leader, which holds a
virtual IP address and balances its TCP connections over the API servers. A lease in the kernel
prevents a second holder, provided that clock rates are accurate to 1%%. The manual lists
exceptions, such as a paused virtual machine.

%install
cp -a %{staged}/. %{buildroot}

%files
%config(noreplace) /etc/ufw/applications.d/holdfast
/usr/bin/holdfast
/usr/bin/kubectl-holdfast
/usr/lib/firewalld/services/holdfast.xml
/usr/lib/holdfast
/usr/lib/systemd/system/holdfast.service
/usr/lib/systemd/system/holdfast-local.service
/usr/share/bash-completion/completions/holdfast
/usr/share/zsh/site-functions/_holdfast
/usr/share/fish/vendor_completions.d/holdfast.fish
/usr/share/doc/holdfast
/usr/share/man/man8/holdfast.8.gz

%pre -f %{preinst}

%post
/usr/lib/holdfast/package/install --restart

%preun
if [ "$1" = 0 ] && [ -x /usr/lib/holdfast/current/uninstall ]; then
  /usr/lib/holdfast/current/uninstall --keep-data
fi
