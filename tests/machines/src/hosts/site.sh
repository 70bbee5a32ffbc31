#!/bin/sh
# Prepares a machine of the story `daily` before `twinadm init`: no ssh, no names of other machines, mail that goes to the
# third machine, and a libvirtd that speaks Russian.
set -eu

systemctl --quiet mask --now ssh.service ssh.socket
rm -rf ~root/.ssh
name=$(uname -n)
sed -i "/^192/ { / $name\$/!d }" /etc/hosts

cat > /etc/exim4/exim4.conf <<END
primary_hostname = $name.example.org
keep_environment =
tls_advertise_hosts =
disable_ipv6
acl_smtp_rcpt = accept domains = example.org

begin routers
here:
  driver = accept
  condition = \${if eq{$name}{arb}}
  transport = mailbox
smarthost:
  driver = manualroute
  route_list = * 192.168.1.13
  transport = smtp

begin transports
mailbox:
  driver = appendfile
  file = /var/mail/ops
  user = mail
smtp:
  driver = smtp

begin retry
* * F,1h,1m
END
if [ "$name" = arb ]; then
    # On Debian 12 it has an init script, which `enable --now` does not start.
    systemctl --quiet enable exim4
    systemctl start exim4
else
    echo LANG=ru_RU.UTF-8 >> /etc/default/libvirtd
    systemctl restart libvirtd
    # The network is not active, and libvirtd words the refusal.
    (virsh net-destroy default 2>&1 || true) | LC_ALL=C grep '[^ -~]'
fi
sync
