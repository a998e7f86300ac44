# `release` passes the version, this directory and the staged files. They must stay byte for byte as they were tested.
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w9.zstdio
%global _buildhost localhost
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: mooseng
Version: %{mooseng_version}
Release: 1
Summary: Distributed POSIX file system
License: Apache-2.0
URL: %{mooseng_repository}
Group: System Environment/Daemons
Packager: MooseNG maintainers

%description
The metadata server, the chunk server, the FUSE mount, the operator's
commands, the S3 server, the CSI driver and the sign-in.
No server runs until "mooseng cluster init" or "mooseng host join".

%install
cp -a %{staged}/. %{buildroot}
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions
# The unit of the metadata server sets the group and mode of /etc/mooseng. An upgrade would reset them if the package had it.
rm -r %{buildroot}/etc

# The scripts are those of the Debian package, so they get the arguments that dpkg would pass.
%post
mkdir -p /etc/mooseng
if [ "$1" = 1 ]; then set -- configure; else set -- configure earlier; fi
%include %{scripts}/postinst

%preun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{scripts}/prerm

%files
/usr/bin/*
/usr/sbin/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/*/*
%doc /usr/share/doc/mooseng

%changelog
* %(LC_ALL=C date --utc --date=@$SOURCE_DATE_EPOCH '+%%a %%b %%d %%Y') MooseNG maintainers - %{version}-%{release}
- See /usr/share/doc/mooseng/CHANGELOG.md.
