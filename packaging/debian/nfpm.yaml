# The Debian package. ../build sets the variables, and runs nfpm in the directory of a Linux archive.
name: miwnode
version: ${VERSION}
arch: ${ARCH}
maintainer: ${MAINTAINER}
section: admin
priority: optional
description: |-
  run work on exactly one replica of a service
  miwnode runs singletons, schedules and groups of workloads, and moves them to
  another replica after a crash, a partition or a deploy. The replicas form
  their own Raft cluster and grant each other leases with fencing tokens.
depends:
  - adduser
scripts:
  postinstall: debian/postinst
  preremove: debian/prerm
  postremove: debian/postrm
contents:
  - {src: miwnode, dst: /usr/bin/miwnode}
  - {src: deploy/miwnode.service, dst: /usr/lib/systemd/system/miwnode.service}
  - {src: debian/env, dst: /etc/miwnode/env, type: config}
  - {src: debian/needrestart.conf, dst: /etc/needrestart/conf.d/miwnode.conf, type: config}
  - {src: completions/miwnode.bash, dst: /usr/share/bash-completion/completions/miwnode}
  - {src: completions/_miwnode, dst: /usr/share/zsh/vendor-completions/_miwnode}
  - {src: completions/miwnode.fish, dst: /usr/share/fish/vendor_completions.d/miwnode.fish}
  - {src: man/*.gz, dst: /usr/share/man/man1/}
  - {src: ./*.gz, dst: /usr/share/doc/miwnode/}
  - {src: debian/copyright, dst: /usr/share/doc/miwnode/copyright}
  - {src: debian/lintian-overrides, dst: /usr/share/lintian/overrides/miwnode}
