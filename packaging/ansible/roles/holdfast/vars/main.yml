# The input of `holdfast reconcile host` and `holdfast reconcile cluster`.
holdfast_host_variables:
  initArgs: "{{ holdfast_init_args }}"
  joinArgs: "{{ holdfast_join_args }}"
  agent: "{{ holdfast_agent }}"
holdfast_cluster_variables:
  spec: "{{ holdfast_spec }}"
  kubeconfig: "{{ holdfast_kubeconfig }}"
  firstVips: "{{ holdfast_first_vips }}"
  records: "{{ holdfast_records }}"

holdfast_kubeconfig_args: "{{ ['--kubeconfig', holdfast_kubeconfig] if holdfast_kubeconfig else [] }}"

# How long an installation waits for another one, such as an unattended upgrade.
holdfast_lock_seconds: 600
# What apt-get, dpkg and Ansible's module say meanwhile.
holdfast_apt_is_locked: Could not get lock|locked by another process|Failed to lock
