# Takes hosts with a container runtime, kubeadm, kubectl and the kubelet to a cluster behind Holdfast.
# The group `holdfast` is the control plane, and `workers` has the other nodes.
#
#   kubeadm_config      kubeadm's configuration; by default it sets only the endpoint that Holdfast serves
#   kubeadm_flags       further arguments of `kubeadm init` and `kubeadm join`
#   kubeadm_manifests   files to apply, such as that of a CNI plugin
- name: Turn IP forwarding on, which kubeadm requires
  hosts: holdfast:workers
  become: true
  tasks:
    - name: Forward after each boot
      ansible.builtin.copy:
        content: "net.ipv4.ip_forward = 1\n"
        dest: /etc/sysctl.d/90-ip-forward.conf
        mode: "0644"

    - name: Forward now
      ansible.builtin.shell: test "$(sysctl -n net.ipv4.ip_forward)" = 1 || sysctl -w net.ipv4.ip_forward=1
      register: forwarding
      changed_when: forwarding.stdout | length > 0

- name: Set up the control-plane VIP
  hosts: holdfast
  become: true
  gather_facts: false
  roles:
    # The last play sets up Services, when the nodes and their network are there.
    - { role: holdfast, holdfast_connect: false, holdfast_speakers: false }

- name: Install Kubernetes
  hosts: holdfast:workers
  become: true
  gather_facts: false
  vars:
    config_file: /etc/kubeadm.yaml
    flags: "{{ kubeadm_flags | default([]) }}"
    is_control_plane: "{{ inventory_hostname in groups.holdfast }}"
    answered: >-
      {{ groups.holdfast | map('extract', hostvars) | selectattr('kubelet_conf', 'defined')
      | selectattr('kubelet_conf.stat', 'defined') | map(attribute='inventory_hostname') | list }}
    servers: >-
      {{ answered | map('extract', hostvars) | selectattr('kubelet_conf.stat.exists')
      | map(attribute='inventory_hostname') | list }}
    first: "{{ (servers + groups.holdfast) | first }}"
    joins: "{{ not kubelet_conf.stat.exists and inventory_hostname != first }}"
    # As in the steps that `holdfast init` prints, the endpoint is the VIP of the API's first frontend,
    # or that VIP's DNS name. It is empty if there is no such frontend.
    holdfast_live_spec: "{{ (holdfast_document.stdout | default('{}', true) | from_json).spec | default({'frontends': []}) }}"
    holdfast_apis: >-
      {{ holdfast_live_spec.frontends | selectattr('name', 'match', 'kube-apiserver(-[0-9]+)?$') | sort(attribute='name')
      + holdfast_live_spec.frontends | selectattr('port', 'eq', 6443) | list }}
    holdfast_endpoint: >-
      {%- for api in holdfast_apis[:1] -%}
      {%- set host = (holdfast_live_spec.vips | selectattr('address', 'eq', api.vip) | first).dnsName | default(api.vip) -%}
      {{ '[' ~ host ~ ']' if ':' in host else host }}:{{ api.port }}
      {%- endfor -%}
  tasks:
    - name: Find the nodes
      ansible.builtin.stat:
        path: /etc/kubernetes/kubelet.conf
      register: kubelet_conf

    # With --check, there may be no agent to ask.
    - name: Read Holdfast's spec
      ansible.builtin.command: holdfast get spec -o json
      delegate_to: "{{ holdfast_first | default(first) }}"
      register: holdfast_document
      check_mode: false
      changed_when: false
      failed_when: holdfast_document.rc != 0 and not ansible_check_mode
      when: is_control_plane | bool and kubeadm_config is not defined

    - name: Check that a new cluster has an endpoint
      ansible.builtin.assert:
        that: holdfast_endpoint | default('', true) | length > 0
        fail_msg: Holdfast has no frontend for the API; add the frontend kube-apiserver, or set kubeadm_config
        quiet: true
      when: is_control_plane | bool and kubeadm_config is not defined and not servers and not ansible_check_mode

    - name: Write kubeadm's configuration
      ansible.builtin.copy:
        content: "{{ kubeadm_config | default(minimal | to_nice_yaml) }}"
        dest: "{{ config_file }}"
        mode: "0600"
      vars:
        minimal:
          apiVersion: kubeadm.k8s.io/v1beta4
          kind: ClusterConfiguration
          controlPlaneEndpoint: "{{ holdfast_endpoint | default('', true) }}"
      diff: false
      when: is_control_plane | bool

    # A host that has not answered may have a cluster already. The output has a token.
    - name: Create the cluster
      ansible.builtin.shell:
        cmd: "{{ (['kubeadm', 'init', '--config', config_file] + flags) | map('quote') | join(' ') }} > /dev/null"
      when: inventory_hostname == first and not servers and answered | length == groups.holdfast | length

    - name: Copy the manifests
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /etc/kubernetes/applied/
        mode: "0600"
      loop: "{{ kubeadm_manifests | default([]) }}"
      diff: false
      when: inventory_hostname == first

    - name: Apply the manifests
      ansible.builtin.shell: kubectl diff {{ given }} > /dev/null || kubectl apply {{ given }}
      vars:
        given: --server-side -f /etc/kubernetes/applied/{{ item | basename | quote }}
      environment:
        KUBECONFIG: /etc/kubernetes/admin.conf
      loop: "{{ kubeadm_manifests | default([]) }}"
      register: applied
      changed_when: applied.stdout | length > 0
      when: inventory_hostname == first

    # From 1.33.12, 1.34.8, 1.35.5 and 1.36.1 on, `kubeadm init phase` replaces the VIP in its default
    # kubeconfig by this host's API server, which may be down or have another address than kubeadm
    # guesses. With any other spelling of that path, every version uses the VIP.
    - name: Create a token, and upload the certificates for new control-plane hosts
      ansible.builtin.shell: |
        set -e
        kubeadm token create --ttl 30m --print-join-command
        kubeadm init phase upload-certs --upload-certs --config {{ config_file }} --kubeconfig /etc/kubernetes/./admin.conf
      delegate_to: "{{ first }}"
      run_once: true
      register: invitation
      no_log: true
      when: >-
        ansible_play_batch | reject('eq', first) | map('extract', hostvars)
        | rejectattr('kubelet_conf.stat.exists') | list | length > 0

    - name: Join the other nodes
      when: joins | bool and not ansible_check_mode
      block:
        - name: Write the secrets for joining
          ansible.builtin.copy:
            content: "{{ configuration | combine(control_plane if is_control_plane | bool else {}) | to_nice_yaml }}"
            dest: /run/kubeadm-join.yaml
            mode: "0600"
          vars:
            # kubeadm join HOST:PORT --token TOKEN --discovery-token-ca-cert-hash HASH … KEY
            words: "{{ invitation.stdout.split() }}"
            configuration:
              apiVersion: kubeadm.k8s.io/v1beta4
              kind: JoinConfiguration
              discovery:
                bootstrapToken:
                  apiServerEndpoint: "{{ words[2] }}"
                  token: "{{ words[4] }}"
                  caCertHashes: ["{{ words[6] }}"]
            control_plane:
              controlPlane:
                certificateKey: "{{ words[-1] }}"
          no_log: true

        - name: Join
          ansible.builtin.command:
            argv: "{{ ['kubeadm', 'join', '--config', '/run/kubeadm-join.yaml'] + flags }}"
          throttle: 1
      always:
        - name: Delete the secrets
          ansible.builtin.file:
            path: /run/kubeadm-join.yaml
            state: absent

- name: Set up Services
  hosts: holdfast
  become: true
  gather_facts: false
  tasks:
    - name: Connect Holdfast to Kubernetes, and run its speakers
      ansible.builtin.import_role:
        name: holdfast
        tasks_from: services
      when: not ansible_check_mode or (kubelet_conf.stat.exists and holdfast_is_running)
