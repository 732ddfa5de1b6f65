# Sets holdfast_package to the newest package for this host. As text, 0.9.0 would follow 0.10.0.
- name: Choose the package
  ansible.builtin.set_fact:
    holdfast_package: >-
      {%- for path in found if not found | select('version', path, '>') | list -%}
      {{ path }}
      {%- endfor -%}
  vars:
    found: "{{ query('fileglob', holdfast_packages ~ '/' ~ pattern) }}"
    debian: "{{ {'x86_64': 'amd64', 'aarch64': 'arm64'}[ansible_architecture] }}"
    pattern: >-
      {{ 'holdfast_*_' ~ debian ~ '.deb' if ansible_pkg_mgr == 'apt'
      else 'holdfast-*.' ~ ansible_architecture ~ '.rpm' }}

- name: Check that the package exists
  ansible.builtin.assert:
    that: holdfast_package | default('', true) | length > 0
    fail_msg: "no package for this host in {{ holdfast_packages }}: run `make packages`"
    quiet: true
