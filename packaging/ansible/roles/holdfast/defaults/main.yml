# docs/recipes/ansible.md explains these variables.

# The VIPs, separated by commas.
holdfast_vips: ""
# Further arguments of `holdfast init`, as a list: ["--for", "rke2"].
holdfast_init_args: []
# Further arguments of `holdfast join`, as a list: ["--for", "k3s"]. Can be set for each host.
holdfast_join_args: []
# Parts of the cluster's spec, such as `pools` and `frontends`.
holdfast_spec: {}
# Settings of agent.yaml, such as `log`. Can be set for each host.
holdfast_agent: {}

# Whether to run `holdfast kubernetes connect`, and its arguments: ["--crds"].
holdfast_connect: false
holdfast_connect_args: []
# Whether to run `holdfast kubernetes add-speakers`, its arguments, and the chart's values for it.
holdfast_speakers: false
holdfast_speaker_args: []
holdfast_speaker_values: {}
# The administrator's kubeconfig on the hosts. Empty for that of the installed distribution.
holdfast_kubeconfig: ""

# Whether a change may interrupt clients, such as the removal of a VIP.
holdfast_allow_interruption: false
# How long an agent that must restart waits until the cluster can spare it.
holdfast_restart_timeout: 2m

# The version to install. Empty for the newest one in holdfast_packages.
holdfast_version: ""
# Where `make packages` has put the packages, on the machine that runs Ansible.
holdfast_packages: "{{ playbook_dir }}/../../packages"
# The inventory hosts that were reset or reinstalled, separated by commas. Each replaces its member.
holdfast_replace: ""
# The member that this host replaces. Set it if that was given a `--name`.
holdfast_member_name: "{{ ansible_facts.nodename }}"
# The inventory group of the members.
holdfast_group: holdfast
