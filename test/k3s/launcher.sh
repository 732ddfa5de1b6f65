#!/bin/bash
# Stands in for a release's /usr/local/bin/k3s, which unpacks its programs into the data directory
# and runs one of them. The node has put the directory K3S at /opt/k3s.
set -e
state=/var/lib/rancher/k3s
programs=$state/data/lab/bin

if [ ! -e $programs/k3s ]; then
  mkdir -p $programs $state/agent/images $state/agent/etc/containerd $state/server/manifests
  ln -s /opt/k3s/images/*.tar $state/agent/images/
  # k3s-killall.sh finds the pods by the path of their shim, so a link would not do.
  cp /usr/bin/containerd-shim-runc-v2 $programs/
  ln -s /usr/lib/cni/* /opt/k3s/flannel $programs/

  # A release has Traefik's charts built in.
  if [ -e /opt/k3s/images/traefik.tar ]; then
    install -D -t $state/server/static/charts /opt/k3s/charts/*
  else
    : >$state/server/manifests/traefik.yaml.skip
  fi

  # The lab has no images for these.
  for name in coredns local-storage aggregated-metrics-reader auth-delegator auth-reader \
    metrics-apiservice metrics-server-deployment metrics-server-service resource-reader; do
    : >$state/server/manifests/$name.yaml.skip
  done

  # A node may neither lower an OOM score nor load a profile into the machine's kernel.
  cat >/etc/containerd/unprivileged.toml <<END
version = 3
[plugins."io.containerd.cri.v1.runtime"]
disable_apparmor = true
restrict_oom_score_adj = true
END
  cat >$state/agent/etc/containerd/config-v3.toml.tmpl <<END
imports = ["/etc/containerd/unprivileged.toml"]
{{ template "base" . }}
END
  ln -s /opt/k3s/k3s $programs/containerd
  ln -s /opt/k3s/k3s $programs/k3s
fi

name=$0
if [ "${1-}" = kubectl ]; then
  name=kubectl
  shift
fi
PATH=$programs:$PATH exec -a "$name" $programs/k3s "$@"
