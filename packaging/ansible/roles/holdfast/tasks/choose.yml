# Sets holdfast_package to this host's package of holdfast_version, or else to the newest one. As text,
# 0.9.0 would follow 0.10.0.
- name: Choose the package
  ansible.builtin.set_fact:
    holdfast_package: >-
      {%- for path in found if not found | select('version', path, '>') | list -%}
      {{ path }}
      {%- endfor -%}
  vars:
    found: "{{ query('fileglob', holdfast_packages ~ '/' ~ pattern) }}"
    debian: "{{ {'x86_64': 'amd64', 'aarch64': 'arm64'}[ansible_facts.architecture] }}"
    pattern: >-
      {{ 'holdfast_' ~ (holdfast_version or '*') ~ '_' ~ debian ~ '.deb' if ansible_facts.pkg_mgr == 'apt'
      else 'holdfast-' ~ (holdfast_version or '*') ~ '-*.' ~ ansible_facts.architecture ~ '.rpm' }}

- name: Check that the package exists
  ansible.builtin.assert:
    that: holdfast_package | default('', true) | length > 0
    fail_msg: >-
      no package {{ 'of version ' ~ holdfast_version ~ ' ' if holdfast_version else '' }}for this host in
      {{ holdfast_packages }}: run `make packages`
    quiet: true
