# A template for build.py, which has staged the files. Binaries stay as they are in the locked wheels.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.zstdio
%global _binary_filedigest_algorithm 8
%define _rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm

Name: proconsul
Version: $version
Release: $revision
Summary: Service networking for several datacenters, compatible with Consul
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= $glibc, libgcc, libstdc++, coreutils, findutils, grep, sed, shadow-utils
Requires(preun,postun): coreutils, grep, sed
Recommends: ca-certificates, iproute, iptables, nftables
Suggests: proconsul-envoy, proconsul-consul

%description
The agent and the command line, with the Python and the libraries
that they were tested with. Run "proconsul setup" to start an agent.
Their licenses are in /usr/lib/proconsul/runtime/licenses and
/usr/lib/proconsul/site-packages/*.dist-info.

%package envoy
Summary: Envoy $envoy for the gateways and sidecars of proconsul
AutoReqProv: no
Requires: proconsul, glibc >= $glibc

%description envoy
proconsul runs this Envoy unless there is another one on the PATH.

%package consul
Summary: proconsul under the name "consul"
BuildArch: noarch
AutoReqProv: no
Requires: proconsul

%description consul
A link for Nomad and for scripts. It cannot be installed on a machine that
has another program named "consul".

%install
mkdir -p %{buildroot}
for tree in %{_sourcedir}/proconsul*; do
  cp -al "$$tree"/* %{buildroot}
done
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%pre
# RPM passes the number of versions that will be installed. Each scriptlet translates it to dpkg's action.
(
set -- install
$proconsul_preinst
) || exit
[ "$$1" -gt 1 ] || exit 0
set -- upgrade
$proconsul_prerm

%posttrans
# At any earlier time, the new release would include modules that only the previous version has.
set -- configure
$proconsul_postinst

%preun
[ "$$1" = 0 ] || exit 0
set -- remove
$proconsul_prerm

%postun
[ "$$1" = 0 ] || exit 0
set -- purge
$proconsul_postrm

%pre consul
[ "$$1" = 1 ] || exit 0
set -- install
$proconsul_consul_preinst

%files
%config(noreplace) /etc/needrestart/conf.d/proconsul.conf
/usr/bin/proconsul
/usr/lib/proconsul
%exclude /usr/lib/proconsul/bin/envoy
/usr/lib/systemd/system/*
/usr/lib/systemd/system-preset/*
/usr/share/bash-completion/completions/proconsul
/usr/share/fish/vendor_completions.d/proconsul.fish
/usr/share/zsh/site-functions/_proconsul
%doc /usr/share/doc/proconsul

%files envoy
# RPM may erase this package last, so it owns the directories too.
%dir /usr/lib/proconsul
%dir /usr/lib/proconsul/bin
/usr/lib/proconsul/bin/envoy

%files consul
/usr/bin/consul
/usr/share/bash-completion/completions/consul
/usr/share/fish/vendor_completions.d/consul.fish
/usr/share/zsh/site-functions/_consul
