# Upgrades shops from the hub, in batches, and stops at the first failure. See docs/how-to/upgrading.md.
- hosts: all
  serial: [1, "{{ batch | default(10) }}"]
  any_errors_fatal: true
  gather_facts: false
  vars:
    pattern: "{{ packages | quote }}/proconsul_*.deb"
    version: "{{ lookup('pipe', 'dpkg-deb --field ' + pattern + ' Version') }}"
    # The agent has no revision in its version, and spells 1.0.0~rc1 as 1.0.0rc1.
    release: "{{ version.split('-')[0] | replace('~~', '.') | replace('~', '') }}"
    directory: "/var/cache/proconsul-upgrade/{{ version }}"
    ansible_python_interpreter: /usr/bin/python3
    ansible_pipelining: true
    ansible_ssh_timeout: 60
    # A connection that stays open would delay the draining of the Envoys, and then be dead.
    ansible_ssh_args: -o ControlMaster=no -o ServerAliveInterval=10
  tasks:
    # After an unreachable host, Ansible 2.14 begins the next batch in spite of any_errors_fatal.
    - name: Check that no earlier shop has failed
      assert:
        that: ansible_play_hosts == ansible_play_hosts_all
        fail_msg: "Not started, because of {{ ansible_play_hosts_all | difference(ansible_play_hosts) }}"
        quiet: true

    - name: Copy the packages
      copy:
        src: "{{ item }}"
        dest: "{{ directory }}/"
      with_fileglob:
        - "{{ packages }}/proconsul_*.deb"
        - "{{ packages }}/proconsul-envoy_*.deb"

    - name: Copy the script
      copy:
        dest: "{{ directory }}/upgrade.sh"
        content: |
          current=/usr/lib/proconsul/releases/current
          previous=$(readlink -f $current)
          export DEBIAN_FRONTEND=noninteractive
          # Completing an earlier attempt must not restart the agent: its release would then be deleted.
          rm -f /run/proconsul.replaced-by-dpkg
          # The package begins the agent's restart, and `start` waits for it. The catalog needs a leader.
          if ! {
            dpkg --configure --pending &&
              apt-get install -y --reinstall --no-install-recommends ./*.deb &&
              timeout 300 systemctl start proconsul &&
              timeout 120 sh -c 'until proconsul catalog services; do sleep 2; done'
          }; then
            journalctl --unit proconsul --lines 20
            echo "The upgrade has failed. Starting the previous agent, because SSH needs one."
            test -d "$previous" && ln -sfT "$previous" $current
            systemctl reset-failed proconsul
            systemctl restart proconsul
            exit 1
          fi
          systemctl try-restart proconsul-gateway 'proconsul-sidecar@*' && touch finished

    - name: Start the script in a unit of its own, which outlasts this session
      command:
        cmd: >-
          systemd-run --unit upgrade-proconsul --collect --working-directory {{ directory }}
          sh -c 'sh upgrade.sh > log 2>&1'
        creates: "{{ directory }}/finished"

    - name: Check the result, through the restarts
      vars:
        ansible_ssh_retries: 20
      block:
        - name: Wait for the script
          command: systemctl is-active upgrade-proconsul
          register: unit
          until: unit.stdout in ['inactive', 'failed']
          retries: 180
          delay: 5
          changed_when: false
          failed_when: unit.stdout not in ['inactive', 'failed']

        - name: Check that the script has succeeded
          shell: test -e {{ directory }}/finished || { tail -n 40 {{ directory }}/log; exit 1; }
          changed_when: false

        - name: Check that the new release runs, and that the box has no fault
          shell: proconsul members -detailed | grep -Fw proconsul={{ release }} && proconsul status
          register: status
          until: status.rc == 0
          retries: 12
          delay: 5
          changed_when: false
